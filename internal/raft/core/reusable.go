package core

// Reusable is a range of entries, (After, UpTo], whose memory may be reused because nothing but the
// log still references their data (DESIGN.md, "Reusable entries").
type Reusable struct{ After, UpTo uint64 }

// TakeoverEntries is the number of applied entries that a follower keeps in memory. If it takes
// over, the other follower may be missing them.
const TakeoverEntries = 8

// reuse decides which entries are Reusable.
type reuse struct {
	*member
	install *install

	// upTo is the last index that has been reported in Output.Reusable or will never be reported.
	upTo uint64
}

// excludeExisting ensures that no existing entry is ever reported as Reusable, which leaves their
// buffers to the garbage collector. It is called whenever it is unclear what still references their
// data.
func (r *reuse) excludeExisting() { r.upTo = max(r.upTo, r.lastIndex) }

// take returns the entries that have become reusable since the last call. A follower needs those
// after passedUpTo for the cascade.
func (r *reuse) take(passedUpTo uint64) Reusable {
	// During a snapshot, it is unclear what still refers to the entries.
	if len(r.install.sends) > 0 || r.install.incoming() {
		r.excludeExisting()
	}

	// A follower keeps its last entries in case it takes over. A leader waits for the
	// acknowledgements, which show that the transport has finished reading the data.
	upTo := min(r.applied-min(r.applied, TakeoverEntries), passedUpTo)
	if r.isLeader() {
		upTo = r.applied
		for _, id := range r.members {
			if id != r.cfg.ID && !r.cfg.stateless(id) {
				upTo = min(upTo, r.peer(id).acks.index)
			}
		}
	}
	if upTo <= r.upTo {
		return Reusable{}
	}

	reusable := Reusable{After: r.upTo, UpTo: upTo}
	r.upTo = upTo
	return reusable
}
