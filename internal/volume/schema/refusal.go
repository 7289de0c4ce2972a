package schema

import (
	"encoding/json"
	"slices"

	"holdfast/internal/base/cause"
)

// The reasons why a Command or a Batch is refused.
const (
	ErrBadCommand = cause.Invalid
	ErrNotFound   = cause.NotFound
	ErrConflict   = cause.Conflict
	// ErrBusy means that the same request will succeed once background work is done.
	ErrBusy = cause.Busy
	// ErrFull means that a disk, the volume or a quota has no space.
	ErrFull = cause.NoSpace
)

// refusalCodes lists the codes of a Refusal, in the order that Reply encodes.
var refusalCodes = []cause.Code{ErrBadCommand, ErrNotFound, ErrConflict, ErrBusy, ErrFull}

// Refusal is an outcome of an entry that all replicas agree on, unlike a failure of the disk.
type Refusal = cause.Error

// Refuse returns a Refusal with one of the codes above.
func Refuse(code cause.Code, format string, args ...any) *Refusal {
	return cause.Errorf(code, format, args...)
}

// DiskFull returns the Refusal for a volume that has no room on the disk of one of its replicas.
func DiskFull(volume string) *Refusal {
	fields := cause.Fields{Volume: volume, Limit: cause.LimitDisk}
	return Refuse(ErrFull, "a disk of volume %s is full", volume).With(fields)
}

// Reply returns the reply to an entry: 0 if r is nil, and otherwise the position of its code
// counting from 1, and r as JSON. Releases must agree only on the first byte, because the reply is
// neither stored nor sent to another node.
func Reply(r *Refusal) []byte {
	if r == nil {
		return []byte{0}
	}
	encoded, _ := json.Marshal(r) // strings can always be encoded
	return append([]byte{byte(slices.Index(refusalCodes, r.Code) + 1)}, encoded...)
}
