package schema

import (
	"errors"
	"fmt"
	"slices"
)

// The reasons why a Command or a Batch is refused. They are wrapped by errors whose text is meant
// for the administrator.
var (
	ErrBadCommand = errors.New("invalid request")
	ErrNotFound   = errors.New("not found")
	ErrConflict   = errors.New("not possible in this state")
	// ErrBusy means that the same request will succeed once background work is done.
	ErrBusy = errors.New("busy")
	// ErrFull means that a disk, the volume or a quota has no space.
	ErrFull = errors.New("no space")
)

// RefusalKinds lists the kinds of Refusal, in the order that Refusal.Reply encodes.
var RefusalKinds = [...]error{ErrBadCommand, ErrNotFound, ErrConflict, ErrBusy, ErrFull}

// Refusal is an outcome of an entry that all replicas agree on, unlike a failure of the disk.
type Refusal struct {
	Kind error
	Text string
}

// Refuse returns a Refusal with one of the RefusalKinds.
func Refuse(kind error, format string, args ...any) *Refusal {
	return &Refusal{kind, fmt.Sprintf(format, args...)}
}

func (r *Refusal) Error() string { return r.Text }

func (r *Refusal) Unwrap() error { return r.Kind }

// Reply returns the reply to an entry: 0 if r is nil, and otherwise the position of its kind
// counting from 1, and its text.
func (r *Refusal) Reply() []byte {
	if r == nil {
		return []byte{0}
	}
	return append([]byte{byte(slices.Index(RefusalKinds[:], r.Kind) + 1)}, r.Text...)
}
