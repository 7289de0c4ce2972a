package exportfs

import "maps"

// Usage is an amount of space, or a limit on it in which 0 means none. Bytes are counted as for the
// volume's limit, but without snapshots, and shared data counts for each file.
type Usage struct{ Bytes, Files uint64 }

// Plus returns u + o.
func (u Usage) Plus(o Usage) Usage { return Usage{Bytes: u.Bytes + o.Bytes, Files: u.Files + o.Files} }

// Minus returns u - o.
func (u Usage) Minus(o Usage) Usage { return Usage{Bytes: u.Bytes - o.Bytes, Files: u.Files - o.Files} }

// Allows reports whether the limit u allows the usage to change from one amount to another. A limit
// of 0 allows anything, and an amount that does not grow is allowed even above the limit.
func (u Usage) Allows(from, to Usage) bool {
	bytesFit := u.Bytes == 0 || to.Bytes <= max(u.Bytes, from.Bytes)
	filesFit := u.Files == 0 || to.Files <= max(u.Files, from.Files)
	return bytesFit && filesFit
}

// Quota holds the limits of an export. EachUser and EachGroup apply to the IDs other than 0 that
// have no limit of their own.
type Quota struct {
	Total, EachUser, EachGroup Usage
	Users, Groups              map[uint32]Usage
}

// Equal reports whether two quotas have the same limits.
func (q *Quota) Equal(o *Quota) bool {
	if q.Total != o.Total || q.EachUser != o.EachUser || q.EachGroup != o.EachGroup {
		return false
	}
	return maps.Equal(q.Users, o.Users) && maps.Equal(q.Groups, o.Groups)
}
