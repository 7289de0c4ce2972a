package volume

// clockSkew is the maximum difference, in nanoseconds, between properly maintained node clocks. A
// time that is at most this far behind the last time is attributed to another leader's clock, and
// file times do not go backward. Later changes thus look newer, and tools such as make are not
// misled. A larger difference means that the clock was stepped, and the new time is used.
const clockSkew = 60e9

// timeOf returns the time of an entry. Every timestamped entry gets a distinct time, because NFSv3
// clients detect changes from times alone. An entry without a timestamp does not advance the time,
// because replicas may skip entries that do not concern the volume either singly or in batches
// (AdvanceTo).
func (s *state) timeOf(e *Entry) int64 {
	switch behind := s.lastTime - e.Time; {
	case behind < 0:
		return e.Time
	case e.Time == 0:
		return s.lastTime
	case behind <= clockSkew:
		return s.lastTime + 1
	}
	return e.Time
}
