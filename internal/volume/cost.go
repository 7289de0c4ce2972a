package volume

import (
	"slices"
	"sync"
)

// Cost is the work that a request does in one export, in the units of rate limits. It is not
// replicated, and must not affect the result of a request.
type Cost struct {
	Export     uint32
	Ops, Bytes int
}

// metadataBytesPerOp is the amount of metadata that counts as one more operation. It is about 50
// names of a listing with their attributes.
const metadataBytesPerOp = 8 << 10

// MetadataCost returns the cost of reading or changing metadata in bulk, such as a listing. It is
// in addition to that of the operation itself.
func MetadataCost(export uint32, bytes int) Cost {
	return Cost{Export: export, Ops: bytes / metadataBytesPerOp, Bytes: bytes}
}

// Costs holds at most one Cost for each export.
type Costs []Cost

// Add adds a cost to that of its export.
func (c *Costs) Add(cost Cost) {
	for i := range *c {
		if sum := &(*c)[i]; sum.Export == cost.Export {
			sum.Ops += cost.Ops
			sum.Bytes += cost.Bytes
			return
		}
	}
	*c = append(*c, cost)
}

// Total returns the sum over all exports.
func (c Costs) Total() Cost {
	var total Cost
	for _, cost := range c {
		total.Ops += cost.Ops
		total.Bytes += cost.Bytes
	}
	return total
}

// Demand is what can be told about the Costs of a request before it is executed.
type Demand struct {
	// Cost is an estimate for the whole request, with the export of its main operation.
	Cost
	Class Class
	// Crosses is set if the request may also do work in other exports.
	Crosses bool
}

// Class says what the bytes of a request are. A compound has the highest class of its operations.
type Class uint8

// The values of Class.
const (
	ClassBrief    Class = iota // no bytes that count
	ClassMetadata              // listings, extended attributes, or the records of extents
	ClassData                  // file data
)

// TypicalMetadataBytes is the estimate for an operation of ClassMetadata whose size is unknown.
const TypicalMetadataBytes = 32 << 10

// AppliedCosts returns Request.Costs of the last entry that was finished. Only the caller of Finish
// or Apply may use it, and only until the next such call.
func (v *Volume) AppliedCosts() Costs { return v.costs.finished }

// costQueue carries the costs of calls from Execute to Finish.
type costQueue struct {
	finished Costs // owned by Finish

	mu      sync.Mutex
	waiting []entryCost // in the order of the log
}

type entryCost struct {
	Cost
	index uint64
}

func (q *costQueue) add(index uint64, costs Costs) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for _, cost := range costs {
		q.waiting = append(q.waiting, entryCost{Cost: cost, index: index})
	}
}

// advance moves the costs of the entry at index to finished.
func (q *costQueue) advance(index uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.finished = q.finished[:0]
	for _, waiting := range q.waiting {
		if waiting.index > index {
			break
		}
		q.finished = append(q.finished, waiting.Cost)
	}
	q.waiting = slices.Delete(q.waiting, 0, len(q.finished))
}
