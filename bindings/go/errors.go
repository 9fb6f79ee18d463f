package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"
)

// An Error describes a failed call. Test its cause with errors.Is and a [Code], such as [ErrNotLeader]. If a context has
// ended the wait, errors.Is also matches that context's error.
type Error struct {
	Code    Code
	Message string
	// Retryable reports that repeating the request is safe and may succeed.
	Retryable bool
	// OutcomeUnknown reports that the request may have taken effect, or may still do so. After any other error, a command
	// was not applied.
	OutcomeUnknown bool
	// Leader is the node that probably leads the group, or 0.
	Leader uint64
	// RetryAfter is the recommended pause before a retry, or 0.
	RetryAfter time.Duration

	cause error
}

// Error returns the message.
func (e *Error) Error() string { return "raftyard: " + e.Message }

// Is reports whether target is the error's code.
func (e *Error) Is(target error) bool { return target == e.Code }

// Unwrap returns the error of the context that has ended the wait, the error of a backup's stream, or nil.
func (e *Error) Unwrap() error { return e.cause }

// IsRetryable reports whether repeating a failed request is safe and may succeed.
func IsRetryable(err error) bool {
	known, ok := errors.AsType[*Error](err)
	return ok && known.Retryable
}

// IsOutcomeUnknown reports whether a failed request may have taken effect, or may still do so.
func IsOutcomeUnknown(err error) bool {
	known, ok := errors.AsType[*Error](err)
	return ok && known.OutcomeUnknown
}

// ErrDeclined is returned by an optional method of your storage to get the default behaviour, or to postpone a snapshot.
var ErrDeclined = errors.New("raftyard: declined")

func invalid(format string, arguments ...any) error {
	return &Error{Code: ErrInvalidArgument, Message: fmt.Sprintf(format, arguments...)}
}

func negative(name string) error {
	return invalid("%s is negative; pass 0 or more", name)
}

func closedError(wasSent bool) error {
	return &Error{Code: ErrStopped, Message: "the node is closed", OutcomeUnknown: wasSent}
}

func contextError(cause error, wasSent bool) error {
	code := ErrInterrupted
	if errors.Is(cause, context.DeadlineExceeded) {
		code = ErrTimedOut
	}
	return &Error{Code: code, Message: cause.Error(), OutcomeUnknown: wasSent, cause: cause}
}

func resultError(r *C.raftyard_result) error {
	if r.code == C.RAFTYARD_OK {
		return nil
	}
	return &Error{
		Code: Code(r.code), Message: C.GoString(r.message),
		Retryable: bool(r.is_retryable), OutcomeUnknown: bool(r.is_outcome_unknown),
		Leader: uint64(r.node), RetryAfter: goDuration(r.retry_after_us),
	}
}

// check calls a function that is not a request, and that receives texts.
func check(function func() C.raftyard_code, texts ...string) error {
	if err := checkStrings(texts); err != nil {
		return err
	}
	// The library keeps the last message for each thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if code := function(); code != C.RAFTYARD_OK {
		return &Error{Code: Code(code), Message: C.GoString(C.raftyard_last_error())}
	}
	return nil
}
