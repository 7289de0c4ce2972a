package schema

import (
	"encoding/json"
	"slices"

	"holdfast/internal/base/cause"
)

// refusalCodes lists the reasons why a Command or a Batch is refused, in the order that Reply
// encodes. Busy means that the same request will succeed once background work is done, and NoSpace
// that a disk, the volume or a quota is full.
var refusalCodes = []cause.Code{cause.Invalid, cause.NotFound, cause.Conflict, cause.Busy, cause.NoSpace}

// Refuse returns a refusal: an outcome of an entry that all replicas agree on, unlike a failure of
// the disk. The code must be Invalid, NotFound, Conflict, Busy or NoSpace.
func Refuse(code cause.Code, format string, args ...any) *cause.Error {
	return cause.Errorf(code, format, args...)
}

// DiskFull returns the refusal for a volume that has no room on the disk of one of its replicas.
func DiskFull(volume string) *cause.Error {
	fields := cause.Fields{Volume: volume, Limit: cause.LimitDisk}
	return Refuse(cause.NoSpace, "a disk of volume %s is full", volume).With(fields)
}

// Reply returns the reply to an entry: 0 if refusal is nil, and otherwise the position of its code
// counting from 1, and refusal as JSON. Releases must agree only on the first byte, because the
// reply is neither stored nor sent to another node.
func Reply(refusal *cause.Error) []byte {
	if refusal == nil {
		return []byte{0}
	}

	encoded, _ := json.Marshal(refusal) // strings can always be encoded
	position := slices.Index(refusalCodes, refusal.Code) + 1
	return append([]byte{byte(position)}, encoded...)
}
