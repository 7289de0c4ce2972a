// Package cause describes why something has failed, in a form that programs can act on.
//
// A [Cause] is a code and some fields. It is made where the failure is detected, for example in a
// state machine, and travels unchanged through wrapped errors, forwarded requests and the status,
// up to the API's JSON. The message beside it is for people, and may be reworded at any time, so
// no code may search or compare it. test/policy checks that.
package cause

import (
	"errors"
	"fmt"
)

// Code is a kind of failure. Codes may be added, but are never renamed or removed.
//
// A Code is also an error, so that errors.Is(err, cause.NotFound) works.
type Code string

// The codes. Package api gives each its HTTP status, and docs/reference/api.md explains them.
const (
	Invalid         Code = "invalid"
	Unauthenticated Code = "unauthenticated"
	Denied          Code = "denied"
	NotFound        Code = "not_found"
	Conflict        Code = "conflict"
	Locked          Code = "locked"
	Running         Code = "running"
	Interrupted     Code = "interrupted"
	Inconsistent    Code = "inconsistent"
	Outdated        Code = "outdated"
	NotLeader       Code = "not_leader"
	Busy            Code = "busy"
	RateLimited     Code = "rate_limited"
	Failed          Code = "failed"
	Remote          Code = "remote"
	Unavailable     Code = "unavailable"
	Timeout         Code = "timeout"
	NoSpace         Code = "no_space"
)

// Error returns the code itself.
func (c Code) Error() string { return string(c) }

// Limit is what has run out in a failure with the code NoSpace.
type Limit string

// The limits.
const (
	LimitDisk  Limit = "disk"
	LimitSize  Limit = "size"
	LimitQuota Limit = "quota"
)

// Transfer is an operation that fills an export.
type Transfer string

// The transfers. Copy is a pass of `holdfast switch copy`.
const (
	Clone    Transfer = "clone"
	Rollback Transfer = "rollback"
	Restore  Transfer = "restore"
	Copy     Transfer = "copy"
)

// Fields are the facts of a failure. Each is absent if it does not apply or is not known.
type Fields struct {
	// Kind and Name identify an object that was not found, such as "volume" and "main".
	Kind string `json:"kind,omitempty"`
	Name string `json:"name,omitempty"`
	// Volume and Path say where the failure occurred.
	Volume string `json:"volume,omitempty"`
	Path   string `json:"path,omitempty"`
	// Disk is the name of a disk that has failed.
	Disk string `json:"disk,omitempty"`
	// Obstacle describes what keeps a volume from being served at an address, without any advice.
	Obstacle string `json:"obstacle,omitempty"`
	// Limit is what has run out: disk, size or quota.
	Limit Limit `json:"limit,omitempty"`
	// Transfer is the operation that is unfinished: clone, rollback, restore or copy.
	Transfer Transfer `json:"transfer,omitempty"`
}

// Cause says why something has failed. Nodes of release 1.0 report none.
type Cause struct {
	// Code is the kind of failure, such as not_found or no_space. Later releases may add codes.
	Code   Code   `json:"code,omitempty"`
	Fields Fields `json:"fields,omitzero"`
}

// Error is an error with a Cause.
type Error struct {
	Cause
	// Message states the fact and the remedy.
	Message string `json:"error"`
}

// Errorf returns an Error without fields.
func Errorf(code Code, format string, args ...any) *Error {
	return &Error{Cause: Cause{Code: code}, Message: fmt.Sprintf(format, args...)}
}

// Missing returns the Error for an object that was not found. A long name is cut short.
func Missing(kind, name, format string, args ...any) *Error {
	fields := Fields{Kind: kind, Name: fmt.Sprintf("%.1024s", name)}
	return Errorf(NotFound, format, args...).With(fields)
}

// With returns a copy of e that has the given fields.
func (e *Error) With(fields Fields) *Error {
	return &Error{Cause: Cause{Code: e.Code, Fields: fields}, Message: e.Message}
}

// Error returns Message.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the code.
func (e *Error) Unwrap() error { return e.Code }

// Of returns the outermost cause in err. The code is Failed if there is none, and empty if err is
// nil.
func Of(err error) Cause {
	if err == nil {
		return Cause{}
	}
	if known, ok := errors.AsType[*Error](err); ok {
		return known.Cause
	}
	if code, ok := errors.AsType[Code](err); ok {
		return Cause{Code: code}
	}
	return Cause{Code: Failed}
}

// Final returns the error to report for a long operation that has given up with err. The codes
// Failed and Busy become Conflict: the first says nothing, and the second asks for a retry, but the
// operation has already waited for background work. Other errors are returned unchanged.
func Final(err error) error {
	if code := Of(err).Code; code == Failed || code == Busy {
		return Errorf(Conflict, "%v", err)
	}
	return err
}
