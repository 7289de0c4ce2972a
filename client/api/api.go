// Package api declares the operations of a node's HTTP API and their messages, which are also what
// `-o json` prints. Programs call the operations through package client.
//
// An operation is declared once, as an [Op] beside its messages. Its route, its right, its client
// method, its OpenAPI entry and its line in the reference follow from that declaration.
package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// SocketName is the name of the admin socket in a node's data directory.
const SocketName = "holdfast.sock"

// Error is the API's response to a failed request. Message gives the reason and the remedy.
type Error struct {
	Status  int    `json:"-"`
	Message string `json:"error"`
	// Check is the comparison that made the node refuse a repair.
	Check *CheckResult `json:"check,omitempty"`
}

// Error returns Message.
func (e *Error) Error() string { return e.Message }

// Errorf returns an Error with the given HTTP status.
func Errorf(status int, format string, args ...any) *Error {
	return &Error{Status: status, Message: fmt.Sprintf(format, args...)}
}

// HTTPStatus returns the status with which a node has refused a request, or 0 for any other error.
func HTTPStatus(err error) int {
	if refused, ok := errors.AsType[*Error](err); ok {
		return refused.Status
	}
	return 0
}

// None is the options of a request that has none.
type None struct{}

// List joins names as in English prose: "a", "a and b", "a, b and c".
func List(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// NotFound returns the error for an unknown name, which lists the existing names of that kind.
func NotFound(kind, name string, existing []string) *Error {
	switch len(existing) {
	case 0:
		return Errorf(http.StatusNotFound, "%s %q not found; no %[1]ss exist yet", kind, name)
	case 1:
		return Errorf(http.StatusNotFound, "%s %q not found; the only %[1]s is %[3]s", kind, name, existing[0])
	}
	if most := 30; len(existing) > most {
		existing = append(slices.Clip(existing[:most-1]), strconv.Itoa(len(existing)-most+1)+" more")
	}
	return Errorf(http.StatusNotFound, "%s %q not found; the %[1]ss are %[3]s", kind, name, List(existing))
}

// The values of NodeStatus.Role.
const (
	RoleData    = "data"
	RoleWitness = "witness"
)

// WitnessBit is set in the NodeStatus.ID of a witness.
const WitnessBit = 1 << 32

// AlertCrowded is the alert code for a node with too many volumes. This alert is shown immediately
// when an administrator creates a volume.
const AlertCrowded = "crowded"

// Printable replaces line breaks, other control characters and invalid UTF-8.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
}
