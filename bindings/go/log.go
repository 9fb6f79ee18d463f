package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"log/slog"
	"strconv"
	"sync/atomic"
)

// logLevels has the level of each RAFTYARD_LOG_ constant from RAFTYARD_LOG_ERROR onwards.
var logLevels = []slog.Level{slog.LevelError, slog.LevelWarn, slog.LevelInfo, slog.LevelDebug}

var chosenLogger atomic.Pointer[slog.Logger]

// SetLogger sends the log of all nodes in this process to a logger, at the levels that the logger enables now. A slow
// logger never delays a node: while 4,096 lines are waiting, further lines are dropped and counted.
//
// The fields of a line, such as "node" and "group", arrive as attributes of the type uint64, bool or string.
func SetLogger(logger *slog.Logger) error {
	if logger == nil {
		return invalid("the logger is nil; pass slog.Default(), or call LogToStderr")
	}
	chosenLogger.Store(logger)
	ctx := context.Background()
	level := cLevel(func(level slog.Level) bool { return logger.Enabled(ctx, level) })
	return subscribe(ctx, func(q *C.raftyard_queue) error {
		return check(func() C.raftyard_code { return C.raftyard_subscribe_log(level, q, 0) })
	}, func(line *C.raftyard_result) {
		parts := line.log_line
		attributes := goList(parts.fields, parts.field_count, goAttribute)
		logger.LogAttrs(ctx, logLevels[line.number-C.RAFTYARD_LOG_ERROR], C.GoString(parts.text), attributes...)
	}, func() {})
}

func goAttribute(field *C.raftyard_log_field) slog.Attr {
	name := C.GoString(field.name)
	value := C.GoString(field.value)

	if number, err := strconv.ParseUint(value, 10, 64); err == nil && strconv.FormatUint(number, 10) == value {
		return slog.Uint64(name, number)
	}
	if value == "true" || value == "false" {
		return slog.Bool(name, value == "true")
	}
	return slog.String(name, value)
}

// LogToStderr undoes [SetLogger]. The library writes its lines from the given level upwards to stderr, and this package
// reports panics to slog.Default. A process starts in this state, with slog.LevelWarn.
func LogToStderr(lowest slog.Level) error {
	chosenLogger.Store(nil)
	level := cLevel(func(level slog.Level) bool { return level >= lowest })
	return check(func() C.raftyard_code { return C.raftyard_log_to_stderr(level) })
}

func cLevel(isEnabled func(slog.Level) bool) (level C.uint32_t) {
	for int(level) < len(logLevels) && isEnabled(logLevels[level]) {
		level++
	}
	return level
}

// logLine drops the line if the logger panics, because there is nowhere else to report that panic.
func logLine(level slog.Level, message string, attributes ...any) {
	defer func() { _ = recover() }()
	logger := chosenLogger.Load()
	if logger == nil {
		logger = slog.Default()
	}
	logger.Log(context.Background(), level, message, attributes...)
}
