package schema

// clockSkew is the maximum expected difference between node clocks, in nanoseconds. If an entry's
// time is behind the previous entry's by at most this much, the cause is assumed to be a new
// leader's clock, and file times keep moving forward. Later changes thus look newer, and tools such
// as make are not misled. A larger difference means that the clock was stepped back, and the
// entry's time is used as is.
const clockSkew = 60e9

// TimeOf returns the time of the next entry, given the leader's timestamp in it, or 0 if it has
// none. Every timestamped entry gets a distinct time, because NFSv3 clients detect changes from
// times alone. An entry without a timestamp does not advance the time. Otherwise replicas would
// diverge, because one may apply such entries individually while another skips them with AdvanceTo.
func (s *State) TimeOf(stamp int64) int64 {
	behind := s.LastTime - stamp
	switch {
	case behind < 0:
		return stamp
	case stamp == 0:
		return s.LastTime
	case behind <= clockSkew:
		// A new leader's clock may be a little behind, and file times must keep moving forward.
		return s.LastTime + 1
	}

	// The clock has been stepped back.
	return stamp
}
