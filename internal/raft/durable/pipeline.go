package durable

// Pipeline is implemented by a StateMachine that applies entries in two stages, which can run on
// different cores. A replica then uses these methods in place of Apply. The state must not depend
// on how the entries are divided into batches. An error means that this replica cannot continue.
type Pipeline interface {
	// MayOverlap reports whether later entries may be executed before an entry is finished and its
	// reply has been passed on. Any other entry is also alone in its batch.
	MayOverlap(entry []byte) bool
	// Execute executes a batch of entries, of which the first has the index Applied()+1. It calls
	// onReply after each, and stops if that returns false. onReply must not block or use the state
	// machine. An entry must stay valid, and its reply must not be sent, until it is finished.
	// Execute may also stop by itself, after at least one entry.
	Execute(first uint64, entries [][]byte, onReply func(reply []byte) (more bool)) error
	// Finish completes an executed entry. It is called for each, in order and from one goroutine at
	// a time, and may run concurrently with Execute.
	Finish(index uint64) error
}

// PipelineOf returns machine if it is a Pipeline, and otherwise one that applies an entry at a
// time.
func PipelineOf(machine StateMachine) Pipeline {
	if pipeline, ok := machine.(Pipeline); ok {
		return pipeline
	}
	return singleStage{machine: machine}
}

type singleStage struct{ machine StateMachine }

func (singleStage) MayOverlap([]byte) bool { return false }
func (singleStage) Finish(uint64) error    { return nil }

func (s singleStage) Execute(first uint64, entries [][]byte, onReply func(reply []byte) (more bool)) error {
	reply, err := s.machine.Apply(first, entries[0])
	if err != nil {
		return err
	}
	onReply(reply)
	return nil
}
