package nfs4

import (
	"cmp"

	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
)

// recordBytes is what a rate limit charges for a record that maps the blocks of a file. Sharing,
// reserving and freeing blocks moves no data, so these records are all the work.
const recordBytes = 256

// opCounter counts the operations of a compound as the NFSv3 requests that would do the same work.
// Each of those has one main operation, and may also report its file's attributes and permissions.
// An ordinary compound therefore counts once, and packing many into one gains nothing.
type opCounter struct {
	seenParts uint8 // the parts that the current request already has
}

// startsRequest counts the next operation, and reports whether NFSv3 would need another request for
// it. That is so for the first operation on a file, and for a second one of the same kind.
func (n *opCounter) startsRequest(op uint32) bool {
	const mainPart, attributesPart, accessPart, commitPart = 1, 2, 4, 8

	var part uint8
	switch op {
	case opnumSequence, opnumGetFH, opnumSaveFH, opnumRestoreFH:
		return false
	case opnumPutFH, opnumPutRootFH, opnumPutPubFH:
		n.seenParts = 0
		return false
	case opnumGetAttr:
		part = attributesPart
	case opnumAccess:
		part = accessPart
	case opnumCommit:
		part = commitPart
	default:
		part = mainPart
	}

	firstOnFile := n.seenParts == 0
	repeated := n.seenParts&part != 0
	if firstOnFile || repeated {
		n.seenParts = part
		return true
	}
	n.seenParts |= part
	return false
}

// estimator derives a volume.Demand from the arguments of a compound.
type estimator struct {
	volume.Demand
	counter      opCounter
	payloadBytes int  // the bytes of file data and extended attributes in the arguments
	sawLookup    bool // a lookup may have led into another export
}

// add adds the next operation to the estimate. export is that of the compound's last file handle so
// far, or 0 for the root and the pseudo file system.
func (e *estimator) add(op uint32, args *opArgs, export uint32) {
	if e.counter.startsRequest(op) {
		e.Ops++
		e.Crosses = e.Crosses || e.sawLookup
	}

	switch op {
	case opnumPutFH, opnumPutRootFH, opnumPutPubFH:
		// The root may be an export too, which only the volume's state can tell.
		e.Export = cmp.Or(e.Export, export)
		e.Crosses = e.Crosses || export == 0 || export != e.Export
	case opnumLookup, opnumLookupP:
		e.sawLookup = true
	case opnumRead, opnumReadPlus:
		e.expect(volume.ClassData, uint64(args.count))
	case opnumCopy:
		// A length of 0 means the rest of the file.
		e.expect(volume.ClassData, cmp.Or(args.length, MaxIOBytes))
	case opnumWrite:
		e.payloadBytes += len(args.data)
		e.expect(volume.ClassData, uint64(len(args.data)))
	case opnumSetXattr:
		e.payloadBytes += len(args.data)
		e.expect(volume.ClassMetadata, uint64(len(args.data)))
	case opnumReaddir, opnumGetXattr, opnumListXattrs, opnumClone, opnumAllocate, opnumDeallocate:
		e.expect(volume.ClassMetadata, volume.TypicalMetadataBytes)
	}
}

// expect adds the bytes of an operation, and raises the estimate's class to at least class. The
// total is capped at MaxIOBytes: whatever a compound asks for, its reply has room for little more
// than one READ.
func (e *estimator) expect(class volume.Class, bytes uint64) {
	e.Class = max(e.Class, class)
	added := int(min(bytes, MaxIOBytes))
	e.Bytes = min(e.Bytes+added, MaxIOBytes)
}

// Demand estimates the cost of the compound.
func (s *Summary) Demand() volume.Demand {
	demand := s.estimate.Demand
	demand.Ops = max(demand.Ops, 1)

	// A compound that may cross exports is charged to the export of its main operation (Target).
	// Any other is charged to its only export, which Target may not name, because the main
	// operation can precede the first file handle.
	if demand.Crosses {
		demand.Export = s.Target.Export
	}
	return demand
}

// CarriedBytes returns the size of the file data and extended attributes in the compound's log
// entry.
func (s *Summary) CarriedBytes() int { return s.estimate.payloadBytes + len(s.Notes.source.data) }

// executeMetered is execute, and adds the work of the operation to the request's costs.
func (c *compound) executeMetered(op uint32, info *opInfo) nfsstatus.Status {
	files := &c.tx.Files
	costs := &c.req.Costs
	export := c.cur.handle.Export
	if c.counter.startsRequest(op) {
		costs.Add(volume.Cost{Export: export, Ops: 1})
	}

	dataBefore := files.BytesRead + files.BytesWritten
	recordsBefore := files.TotalEffort()
	replyBefore := c.reply.Len()
	status := c.execute(op, info)
	data := int(files.BytesRead + files.BytesWritten - dataBefore)

	switch op {
	case opnumRead, opnumReadPlus, opnumWrite:
		costs.Add(volume.Cost{Export: export, Bytes: data})
	case opnumReaddir, opnumGetXattr, opnumListXattrs:
		costs.Add(volume.MetadataCost(export, c.reply.Len()-replyBefore))
	case opnumSetXattr:
		if status == nfsstatus.OK {
			costs.Add(volume.MetadataCost(export, len(c.args.data)))
		}
	case opnumCopy, opnumClone, opnumAllocate, opnumDeallocate:
		// An operation that has moved no data is charged for the records that map its blocks.
		if data == 0 {
			records := max(files.TotalEffort()-recordsBefore, 1)
			costs.Add(volume.MetadataCost(export, records*recordBytes))
			break
		}
		costs.Add(volume.Cost{Export: export, Bytes: data})
		if source := c.saved.handle.Export; source != export {
			costs.Add(volume.Cost{Export: source, Ops: 1, Bytes: data})
		}
	}
	return status
}
