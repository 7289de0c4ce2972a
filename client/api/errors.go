package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

// Cause says why something has failed, with a code and fields. Errors, the troubles of exports and
// the state of jobs all have one. Programs must use it instead of the message, which may change.
type Cause = cause.Cause

// statuses is the only mapping between codes and HTTP statuses. If several codes have the same
// status, the most general comes first.
var statuses = []struct {
	code   cause.Code
	status int
}{
	{cause.Invalid, http.StatusBadRequest},
	{cause.Unauthenticated, http.StatusUnauthorized},
	{cause.Denied, http.StatusForbidden},
	{cause.NotFound, http.StatusNotFound},
	{cause.Conflict, http.StatusConflict},
	{cause.Locked, http.StatusConflict},
	{cause.Running, http.StatusConflict},
	{cause.Interrupted, http.StatusConflict},
	{cause.Inconsistent, http.StatusConflict},
	{cause.Outdated, http.StatusPreconditionFailed},
	{cause.NotLeader, http.StatusMisdirectedRequest},
	{cause.Busy, http.StatusLocked},
	{cause.RateLimited, http.StatusTooManyRequests},
	{cause.Failed, http.StatusInternalServerError},
	{cause.Remote, http.StatusBadGateway},
	{cause.Unavailable, http.StatusServiceUnavailable},
	{cause.Timeout, http.StatusGatewayTimeout},
	{cause.NoSpace, http.StatusInsufficientStorage},
}

// statusFor returns the HTTP status of a code.
func statusFor(code cause.Code) int {
	for _, row := range statuses {
		if row.code == code {
			return row.status
		}
	}
	return http.StatusInternalServerError
}

// codeFor returns the most general code that has an HTTP status.
func codeFor(status int) cause.Code {
	for _, row := range statuses {
		if row.status == status {
			return row.code
		}
	}

	if status >= http.StatusBadRequest && status < http.StatusInternalServerError {
		return cause.Invalid
	}
	return cause.Failed
}

// Error is the API's response to a failed request. Message gives the reason and the remedy.
type Error struct {
	Status  int    `json:"-"`
	Message string `json:"error"`
	Cause
	// Check is the comparison that made the node refuse a repair.
	Check *CheckResult `json:"check,omitempty"`
	// Problems lists the values of the request that were refused, if that is known.
	Problems []Problem `json:"problems,omitzero"`
}

// Problem is what is wrong with one value of a request, in words that a form can show beside it.
type Problem struct {
	// Key leads to the value, as in ["exports", "0", "path"]. Only its end is certain to match the
	// request, because a setting may have been checked as a part of a volume or of the cluster.
	Key     []string `json:"key"`
	Message string   `json:"message"`
}

// Blame returns err with a Problem for the value at key. It returns nil if err is nil.
func Blame(err error, message string, key ...string) error {
	if err == nil {
		return nil
	}
	refusal := ErrorFrom(err)
	refusal.Problems = []Problem{{Key: key, Message: message}}
	return refusal
}

// problemsOf returns the Problems in err.
func problemsOf(err error) []Problem {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal.Problems
	}

	var problems []Problem
	invalid, _ := errors.AsType[config.Errors](err)
	for _, one := range invalid {
		key, message := one.ForForm()
		problems = append(problems, Problem{Key: key, Message: message})
	}
	return problems
}

// Error returns Message.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the error as it was before it became a response, so that it makes no difference
// to a caller on which node an operation has failed.
func (e *Error) Unwrap() error {
	original := &cause.Error{Cause: e.Cause, Message: e.Message}
	if original.Code == "" {
		original.Code = codeFor(e.Status)
	}
	return original
}

// Errorf returns an Error with the given HTTP status, and the most general code for that status.
// It keeps the Problems of the errors among args.
func Errorf(status int, format string, args ...any) *Error {
	refusal := &Error{
		Status:  status,
		Message: fmt.Sprintf(format, args...),
		Cause:   Cause{Code: codeFor(status)},
	}
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			refusal.Problems = append(refusal.Problems, problemsOf(err)...)
		}
	}
	return refusal
}

// ErrorFrom returns the response for err, which must not be nil. It has the whole message of err,
// and the outermost cause in it.
func ErrorFrom(err error) *Error {
	response := &Error{Message: err.Error(), Cause: cause.Of(err), Problems: problemsOf(err)}
	response.Status = statusFor(response.Code)

	// A forwarded response keeps its status, because its code may be from a later release.
	if forwarded, ok := errors.AsType[*Error](err); ok && cause.Of(forwarded) == response.Cause {
		response.Status = forwarded.Status
		response.Check = forwarded.Check
	}
	return response
}

// HTTPStatus returns the status with which a node has refused a request, or 0 for any other error.
func HTTPStatus(err error) int {
	if refused, ok := errors.AsType[*Error](err); ok {
		return refused.Status
	}
	return 0
}

// NotFound returns the error for an unknown name, which lists the existing names of that kind.
func NotFound(kind, name string, existing []string) *Error {
	const maxListed = 30
	if len(existing) > maxListed {
		const shown = maxListed - 1
		omitted := len(existing) - shown
		existing = slices.Clip(existing[:shown]) // append must not overwrite the caller's list
		existing = append(existing, strconv.Itoa(omitted)+" more")
	}

	var others string
	switch len(existing) {
	case 0:
		others = fmt.Sprintf("no %ss exist yet", kind)
	case 1:
		others = fmt.Sprintf("the only %s is %s", kind, existing[0])
	default:
		others = fmt.Sprintf("the %ss are %s", kind, List(existing))
	}

	err := Errorf(http.StatusNotFound, "%s %q not found; %s", kind, name, others)
	err.Fields = cause.Fields{Kind: kind, Name: name}
	return err
}
