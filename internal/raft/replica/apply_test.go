package replica

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
)

// tracedPipeline is a state machine and its clock. The first byte of an entry says how it behaves:
// 'b' must not overlap, 's' is slow, 'r' has a huge reply, 'L' is large and 'f' cannot be finished.
type tracedPipeline struct {
	durable.StateMachine
	kinds string
	nowNS int64
	trace strings.Builder
}

func (p *tracedPipeline) Applied() uint64              { return 0 }
func (p *tracedPipeline) MonotonicNS() int64           { return p.nowNS }
func (p *tracedPipeline) MayOverlap(entry []byte) bool { return entry[0] != 'b' }

func (p *tracedPipeline) Execute(_ uint64, entries [][]byte, onReply func([]byte) bool) error {
	p.trace.WriteByte('[')
	defer p.trace.WriteByte(']')

	for _, entry := range entries {
		p.trace.WriteByte(entry[0])
		var reply []byte
		switch entry[0] {
		case 's':
			p.nowNS += int64(batchTime)
		case 'r':
			reply = make([]byte, maxUnfinishedBytes)
		}
		if more := onReply(reply); !more {
			break
		}
	}
	return nil
}

func (p *tracedPipeline) Finish(index uint64) error {
	if p.kinds[index-1] == 'f' {
		return errors.New("the disk has failed")
	}
	return nil
}

func (p *tracedPipeline) applied(index uint64, _, _ []byte, more bool) {
	fmt.Fprint(&p.trace, index)
	if !more {
		p.trace.WriteByte('.')
	}
}

// In a trace, a batch is in brackets, a reply is its index, and a dot sends the replies so far.
func TestApplierStages(t *testing.T) {
	for _, tc := range []struct{ name, kinds, want string }{
		{name: "one batch and one send", kinds: "aaa", want: "[aaa]123.done"},
		{name: "nothing passes a barrier", kinds: "aabaa", want: "[aa][b]12.3.[aa]45.done"},
		{name: "a slow entry lets readers in", kinds: "asaa", want: "[as][aa]1234.done"},
		{name: "a large entry comes first", kinds: "aLa", want: "[a][La]1.23.done"},
		{name: "replies do not pile up", kinds: "ara", want: "[ar]12.[a]3.done"},
		{name: "no reply follows a failure", kinds: "afa", want: "[afa]1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var work core.ApplyWork
			for i, kind := range []byte(tc.kinds) {
				data := []byte{kind}
				if kind == 'L' {
					data = append(data, make([]byte, core.SmallBytes)...)
				}
				work.Entries = append(work.Entries, raftpb.Entry{Index: uint64(i + 1), Data: data})
			}

			machine := &tracedPipeline{kinds: tc.kinds}
			cfg := Config{StateMachine: machine, Clock: machine, Log: new(durabletest.MemLog), Applied: machine.applied}
			var stages applier
			stages.init(&cfg, func(core.ApplyWork) { machine.trace.WriteString("done") })
			if err := stages.execute(&work); err != nil {
				t.Fatal(err)
			}

			wantsError := strings.Contains(tc.kinds, "f")
			for range 2 {
				if err := stages.finish(); (err != nil) != wantsError {
					t.Errorf("finish: got %v, want an error: %t", err, wantsError)
				}
			}
			if got := machine.trace.String(); got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}
}
