// Package log writes lines to stderr, or to one rotating file per level.
package log

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// The levels, in ascending order of severity.
const (
	TraceLevel = iota
	DebugLevel
	InfoLevel
	WarnLevel
	ErrorLevel
	FatalLevel
)

var (
	levelNames = []string{"TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"}
	global     atomic.Pointer[Log]
)

func init() { global.Store(NewDefaultLog()) }

// Log is a logger.Logger. Any goroutine can use it.
type Log struct {
	level atomic.Int64
	files map[int]*rotatingFile
}

// NewDefaultLog returns a log that writes all lines to stderr.
func NewDefaultLog() *Log { return &Log{} }

// NewLog returns a log with files such as MODULE_info.log in dir. With an empty dir, the log writes to stderr.
func NewLog(dir, module, level string) (*Log, error) {
	log := &Log{files: map[int]*rotatingFile{}}
	log.SetLevel(level)
	if dir == "" {
		return log, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	for i, suffix := range []string{"debug", "info", "warn", "err"} {
		file := &rotatingFile{path: filepath.Join(dir, module+"_"+suffix+".log")}
		if err := file.open(); err != nil {
			return nil, err
		}
		log.files[DebugLevel+i] = file
	}
	return log, nil
}

// InitFileLog makes the package's functions write to a NewLog. It panics if the files cannot be opened.
func InitFileLog(dir, module, level string) {
	log, err := NewLog(dir, module, level)
	if err != nil {
		panic(err)
	}
	global.Store(log)
}

// GetFileLogger returns the log that the package's functions use.
func GetFileLogger() *Log { return global.Load() }

// SetLevel selects the lowest level to write by a name such as "warn". An unknown name selects "info".
func (l *Log) SetLevel(name string) {
	level := slices.Index(levelNames, strings.ToUpper(name))
	if level < 0 {
		level = InfoLevel
	}
	l.level.Store(int64(level))
}

// WithLevel returns a log with the same files and another lowest level.
func (l *Log) WithLevel(level int) *Log {
	log := &Log{files: l.files}
	log.level.Store(int64(level))
	return log
}

func (l *Log) writes(level int) bool { return int64(level) >= l.level.Load() }

func (l *Log) printf(level int, format string, args []any) {
	if !l.writes(level) {
		return
	}
	now := time.Now().Format("2006-01-02 15:04:05.000000")
	line := fmt.Sprintf("%s [%s] %s\n", now, levelNames[level], strings.TrimSpace(fmt.Sprintf(format, args...)))
	if file := l.files[min(level, ErrorLevel)]; file == nil || file.write(line) != nil {
		io.WriteString(os.Stderr, line)
	}
}

// Fatal writes a line, and exits the process with status 1.
func (l *Log) Fatal(format string, args ...any) {
	l.printf(FatalLevel, format, args)
	os.Exit(1)
}

// Panic writes a line, and panics with its text.
func (l *Log) Panic(format string, args ...any) {
	l.printf(FatalLevel, format, args)
	panic(fmt.Sprintf(format, args...))
}

// Debug writes a line at DebugLevel.
func (l *Log) Debug(format string, args ...any) { l.printf(DebugLevel, format, args) }

// Info writes a line at InfoLevel.
func (l *Log) Info(format string, args ...any) { l.printf(InfoLevel, format, args) }

// Warn writes a line at WarnLevel.
func (l *Log) Warn(format string, args ...any) { l.printf(WarnLevel, format, args) }

// Error writes a line at ErrorLevel.
func (l *Log) Error(format string, args ...any) { l.printf(ErrorLevel, format, args) }

// IsEnableTrace reports whether TraceLevel is enabled.
func (l *Log) IsEnableTrace() bool { return l.writes(TraceLevel) }

// IsEnableDebug reports whether DebugLevel is enabled.
func (l *Log) IsEnableDebug() bool { return l.writes(DebugLevel) }

// IsEnableInfo reports whether InfoLevel is enabled.
func (l *Log) IsEnableInfo() bool { return l.writes(InfoLevel) }

// IsEnableWarn reports whether WarnLevel is enabled.
func (l *Log) IsEnableWarn() bool { return l.writes(WarnLevel) }

// IsEnableError reports whether ErrorLevel is enabled.
func (l *Log) IsEnableError() bool { return l.writes(ErrorLevel) }

// Debug calls the same method of GetFileLogger.
func Debug(format string, args ...any) { GetFileLogger().Debug(format, args...) }

// Info calls the same method of GetFileLogger.
func Info(format string, args ...any) { GetFileLogger().Info(format, args...) }

// Warn calls the same method of GetFileLogger.
func Warn(format string, args ...any) { GetFileLogger().Warn(format, args...) }

// Error calls the same method of GetFileLogger.
func Error(format string, args ...any) { GetFileLogger().Error(format, args...) }

// Fatal calls the same method of GetFileLogger.
func Fatal(format string, args ...any) { GetFileLogger().Fatal(format, args...) }

// Panic calls the same method of GetFileLogger.
func Panic(format string, args ...any) { GetFileLogger().Panic(format, args...) }
