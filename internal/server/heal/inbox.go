package heal

import (
	"context"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

// maxPending is the number of answers that are written together, while Apply waits.
const maxPending = 128

// inbox writes the answers to one request for blocks. It collects those of small files, so that
// they wait for Apply only once, and neighbors on the disk become one write.
type inbox struct {
	ctx       context.Context
	blocks    Blocks
	paceWrite func(ctx context.Context, write func()) error // may be nil

	unanswered, written, unsupplied []content.Range
	otherVersions                   bool  // see content.Outcome.Other
	err                             error // of this replica

	pending []*content.Blocks
	buf     *filedata.RangeBuffer // holds the data of pending in its first used bytes
	used    int
}

// add accepts the next answer, whose data it does not retain.
func (in *inbox) add(answer *content.Blocks) error {
	// A replica answers the ranges in the order of the request.
	if len(in.unanswered) == 0 || answer.Range != in.unanswered[0] {
		return content.ErrBadMessage
	}
	in.unanswered = in.unanswered[1:]

	if in.used+len(answer.Data) > len(in.buf) || len(in.pending) == maxPending {
		in.flush()
	}
	if len(answer.Data) == len(in.buf) {
		in.pending = append(in.pending, answer)
		in.flush()
		return in.err
	}

	if in.buf == nil {
		in.buf = filedata.RangeBuffers.Get().(*filedata.RangeBuffer)
	}
	kept := *answer
	kept.Data = in.buf[in.used:][:len(answer.Data)]
	in.used += copy(kept.Data, answer.Data)
	in.pending = append(in.pending, &kept)
	return in.err
}

// flush writes the pending answers, or drops them after an error.
func (in *inbox) flush() {
	answers := in.pending
	in.pending = nil
	in.used = 0
	if len(answers) == 0 || in.err != nil {
		return
	}

	var outcome content.Outcome
	write := func() { outcome, in.err = in.blocks.Take(answers...) }
	if in.paceWrite == nil {
		write()
	} else if err := in.paceWrite(in.ctx, write); err != nil {
		in.err = err
	}

	in.written = append(in.written, outcome.Written...)
	in.unsupplied = append(in.unsupplied, outcome.Lacking...)
	in.unsupplied = append(in.unsupplied, outcome.Other...)
	in.otherVersions = in.otherVersions || len(outcome.Other) > 0
}

// close writes the last answers.
func (in *inbox) close() {
	in.flush()
	if in.buf != nil {
		filedata.RangeBuffers.Put(in.buf)
	}
}
