// Package logger selects where all servers of the process log. By default, warnings and errors go to stderr.
package logger

import (
	"sync/atomic"

	"raftyard/tiglabs/raft/util/log"
)

// Logger receives lines in the style of fmt.Printf, from any goroutine.
type Logger interface {
	Debug(string, ...any)
	Info(string, ...any)
	Warn(string, ...any)
	Error(string, ...any)
	IsEnableDebug() bool
	IsEnableInfo() bool
	IsEnableWarn() bool
}

// DefaultLogger writes to stderr.
type DefaultLogger struct{ *log.Log }

// FileLogger writes to a log.Log.
type FileLogger struct{ *log.Log }

var current atomic.Pointer[Logger]

func init() { SetLogger(nil) }

// NewDefaultLogger returns a logger for the lines at or above a level such as log.InfoLevel.
func NewDefaultLogger(level int) *DefaultLogger {
	return &DefaultLogger{log.NewDefaultLog().WithLevel(level)}
}

// NewFileLogger returns a logger that writes the lines at or above level to target.
func NewFileLogger(target *log.Log, level int) *FileLogger {
	return &FileLogger{target.WithLevel(level)}
}

// SetLogger replaces the logger at any time. Passing nil restores the default.
func SetLogger(logger Logger) {
	if logger == nil {
		logger = NewDefaultLogger(log.WarnLevel)
	}
	current.Store(&logger)
}

// IsEnableDebug reports whether the current logger writes the lines of Debug.
func IsEnableDebug() bool { return (*current.Load()).IsEnableDebug() }

// IsEnableInfo reports whether the current logger writes the lines of Info.
func IsEnableInfo() bool { return (*current.Load()).IsEnableInfo() }

// IsEnableWarn reports whether the current logger writes the lines of Warn.
func IsEnableWarn() bool { return (*current.Load()).IsEnableWarn() }

// Debug passes a line to the current logger.
func Debug(format string, args ...any) { (*current.Load()).Debug(format, args...) }

// Info passes a line to the current logger.
func Info(format string, args ...any) { (*current.Load()).Info(format, args...) }

// Warn passes a line to the current logger.
func Warn(format string, args ...any) { (*current.Load()).Warn(format, args...) }

// Error passes a line to the current logger.
func Error(format string, args ...any) { (*current.Load()).Error(format, args...) }
