package sim

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The export holds files of blocks, where each block is a register that is written and read whole.
// It also holds files that are truncated (see cuts), counters that are incremented under a lock,
// and directories, which form namespaces in pairs.
type simFile struct {
	name       string
	fh         string
	blockBytes int
	blocks     int
}

// layout lists the files that setup creates. Some are small enough for the volume to store inline
// with the metadata, and others have blocks that are not page aligned.
var layout = []simFile{
	{name: "small", blockBytes: 40, blocks: 2},
	{name: "large", blockBytes: 5000, blocks: 3},
	{name: "growing", blockBytes: 1500, blocks: 5},
	{name: "paged", blockBytes: 8192, blocks: 2},
}

const (
	counters  = 2
	spaces    = 2 // namespaces
	spaceDirs = 2 // directories per namespace
	names     = 4 // per directory
	// pileBytes is the size of a large write.
	pileBytes = 20 << 10
	// counterBytes is the length of a counter's locked range.
	counterBytes = 8
)

// tree holds the files created from the layout.
type tree struct {
	root     string
	files    []simFile
	cuts     []simFile
	counters []simFile
	heap     simFile // see pile
	journal  journal
	shared   []simFile
	dirs     [spaces * spaceDirs]string
}

// contentOf returns a block's content for a value. Every byte depends on the value, so that a mix
// of two values is detected. The value 0 is a block that was never written.
func contentOf(value uint64, size int) []byte {
	data := make([]byte, size)
	if value == 0 {
		return data
	}

	binary.BigEndian.PutUint64(data, value)

	// The rest comes from a linear congruential generator.
	state := value
	for i := 8; i < size; i++ {
		state = state*6364136223846793005 + 1442695040888963407
		data[i] = byte(state >> 56)
	}
	return data
}

// valueOf is the inverse of contentOf. A block is short if the file ends in it.
func valueOf(data []byte, size int) (uint64, bool) {
	whole := make([]byte, size)
	copy(whole, data)
	value := binary.BigEndian.Uint64(whole)
	return value, string(contentOf(value, size)) == string(whole)
}

// setup creates the tree as the first client, before any faults.
type setup struct {
	world   *World
	process *clientProcess
	done    bool
}

func newSetup(world *World) *setup {
	for i := range world.faults.clients() {
		v3 := i%3 == 2
		client := newClient(world, i, v3)
		world.clients = append(world.clients, client)
		client.session = &clientSession{client: client, verifier: client.rng.Uint64()}
	}

	initial := &setup{world: world}
	world.oracle.tree = &tree{
		files:  slices.Clone(layout),
		cuts:   slices.Clone(cuts),
		heap:   simFile{name: "heap"},
		shared: slices.Clone(shared),
	}
	world.oracle.tree.journal.name = "journal"
	for i := range counters {
		world.oracle.tree.counters = append(world.oracle.tree.counters, simFile{name: fmt.Sprintf("counter%d", i)})
	}

	initial.process = world.clients[0].process(0)
	world.oracle.setup = initial.process
	if world.inherits {
		initial.copyFrom(world.oracle.tree.regular())
	} else {
		world.after(500*msec, initial.root)
	}
	return initial
}

func (st *setup) ready() bool { return st.done && st.world.clientsIdle() }

// root looks up the export's handle, and continues with make.
func (st *setup) root() {
	st.process.compound(noCache, func(args *compound) {
		if st.world.exportIsRoot() {
			args.op(opPutRootFH).op(opGetFH)
		} else {
			args.op(opPutRootFH).named(opLookup, exportPath[1:]).op(opGetFH)
		}
	}, func(reply *results) {
		reply.skip(opPutRootFH)
		if !st.world.exportIsRoot() {
			reply.skip(opLookup)
		}

		fh := reply.getFH()
		if reply.check() != stOK {
			st.world.after(100*msec, st.root) // the exports do not exist yet
			return
		}

		tree := st.world.oracle.tree
		tree.root = fh
		st.make(0)
	})
}

// regular returns the regular files, in the order in which they are created.
func (t *tree) regular() []*simFile {
	return slices.Concat(
		pointers(t.files), pointers(t.cuts), pointers(t.counters),
		spares("before"), pointers(t.shared), spares("after"),
		[]*simFile{&t.heap, &t.journal.simFile},
	)
}

// make creates the items of the tree from item i on: first the regular files, then the directories.
func (st *setup) make(i int) {
	tree := st.world.oracle.tree
	all := tree.regular()
	if i < len(all) {
		st.process.create(tree.root, all[i].name, func(status nfsStatus, fh string) {
			if status != stOK {
				st.world.fail("setup: create %s: status %d", all[i].name, status)
				return
			}
			all[i].fh = fh
			st.make(i + 1)
		})
		return
	}

	dir := i - len(all)
	if dir == len(tree.dirs) {
		st.done = true
		return
	}

	st.process.compound(cacheReply, func(args *compound) {
		args.putFH(tree.root).op(opCreate)
		args.Uint32(2) // NF4DIR
		args.String(fmt.Sprintf("dir%d", dir))
		args.attrMode(0o777)
		args.op(opGetFH)
	}, func(reply *results) {
		reply.next(opPutFH)
		if reply.next(opCreate) == stOK {
			reply.changeInfo()
			reply.skipBitmap()
		}

		tree.dirs[dir] = reply.getFH()
		if status := reply.check(); status != stOK {
			st.world.fail("setup: create dir%d: status %d", dir, status)
			return
		}
		st.make(i + 1)
	})
}

func pointers(files []simFile) []*simFile {
	var all []*simFile
	for i := range files {
		all = append(all, &files[i])
	}
	return all
}

func (f *Faults) clients() int { return 5 }

// process returns a new process of the client.
func (c *simClient) process(slot int) *clientProcess {
	process := &clientProcess{
		client: c,
		num:    slot,
		slot:   uint32(slot),
		id:     c.num*slotCount + slot,
		opens:  map[string]string{},
		locks:  map[string]string{},
	}
	process.rng = c.world.stream("process", uint64(process.id), 0 /* operations */)
	return process
}

// startClients starts the client processes.
func (w *World) startClients() {
	if w.rack != nil {
		w.startHoarders()
		return
	}

	for _, client := range w.clients {
		for slot := range slotCount {
			process := w.oracle.setup // continues in its slot
			if client.num > 0 || slot > 0 {
				process = client.process(slot)
			}

			if w.inherits && process.id == holderID {
				process.client.busy++
				process.reclaim(process.think)
			} else if w.cfg.works(process.id) {
				process.client.busy++
				process.think()
			}
		}
	}
}

// clientsIdle reports whether no call is in flight and no process is busy.
func (w *World) clientsIdle() bool {
	for _, client := range w.clients {
		if len(client.calls) > 0 || client.busy > 0 || client.session.making {
			return false
		}
	}
	return true
}

// think pauses the process before its next operation.
func (p *clientProcess) think() {
	world := p.client.world
	atLimit := world.cfg.Operations > 0 && p.operations == world.cfg.Operations
	if !world.working || atLimit {
		p.client.busy--
		return
	}

	// Each operation has its own random source, so that it does not depend on how the earlier ones
	// went.
	p.operations++
	p.rng = world.stream("process", uint64(p.id), uint64(p.operations))

	d := p.rng.Int64N(20 * msec)
	if p.rng.chance(0.03) {
		d += p.rng.Int64N(2 * sec)
	}
	world.after(d, p.proceed)
}

// proceed runs the next operation, unless the workload has ended or is in an idle period.
func (p *clientProcess) proceed() {
	world := p.client.world
	switch left := world.idleRemaining(idleClients); {
	case !world.working:
		p.client.busy--
	case left > 0:
		world.after(left, p.proceed)
	default:
		p.act()
	}
}

// onlyReads reports whether this is its client's reading process, which continues while the writers
// have to wait.
func (p *clientProcess) onlyReads() bool { return p.num == slotCount-1 }

// act performs one random operation and then calls think.
func (p *clientProcess) act() {
	world := p.client.world
	tree := world.oracle.tree
	reads := p.onlyReads()

	roll := p.rng.IntN(20)
	usesShared := roll == 6 || roll == 7
	if reads {
		usesShared = roll >= 12 && !p.client.v3
	}

	switch {
	case p.client.isLinux() || (usesShared && world.delegatesOld()):
		p.useOld(pickFile(p.rng, tree.shared), p.think)
	case world.admin != nil && p.rng.chance(0.1):
		p.useSnapshot(p.think)
	case p.rng.chance(world.oracle.notes.share):
		p.useNote(p.think)
	case reads && roll < 6:
		p.lookup(p.rng.IntN(spaces), p.rng.IntN(spaceDirs*names), p.think)
	case usesShared:
		file := pickFile(p.rng, tree.shared)
		alwaysWrites := p.client.v3 || (p.client.v40 && !reads)
		if alwaysWrites || p.rng.chance(0.1) {
			p.writeShared(file, p.think)
		} else {
			p.readShared(file, p.think)
		}
	case reads && roll < 8:
		p.readCut(pickFile(p.rng, tree.cuts), p.think)
	case reads || roll < 6:
		file := pickFile(p.rng, tree.files)
		block := p.rng.IntN(file.blocks)
		if !reads && p.rng.chance(0.6) {
			p.writeBlock(file, block, p.think)
		} else {
			p.readBlock(file, block, p.think)
		}
	case roll < 9:
		p.cut(pickFile(p.rng, tree.cuts), p.think)
	case p.client.v3 && roll < 14:
		p.useJournal(&tree.journal, p.think)
	case roll < 16:
		p.namespace(p.rng.IntN(spaces), p.think)
	case p.client.v3 && roll < 19:
		p.increment3(&tree.counters[p.rng.IntN(counters)], p.think)
	case p.client.v3:
		p.pile(&tree.heap, p.think)
	case roll < 19:
		p.increment(&tree.counters[p.rng.IntN(counters)], p.think)
	case p.client.world.usesACLs() && p.rng.chance(0.4):
		p.acl(pickFile(p.rng, tree.files), p.think)
	case !p.client.v40 && p.rng.chance(0.7):
		p.xattr(pickFile(p.rng, tree.files), p.think)
	default:
		p.close(pickFile(p.rng, tree.files), p.think)
	}
}

// pile issues many large writes concurrently, as a greedy client does. They exceed the amount that
// Raft accepts at a time, which exercises fair queuing for other clients. The file's final content
// is unspecified, but must be the same on all replicas.
func (p *clientProcess) pile(file *simFile, then func()) {
	left := 4 + p.rng.IntN(12)
	for i := range left {
		p.write3(file, uint64(i*pileBytes), contentOf(uint64(p.operations), pileBytes), func(status nfsStatus) {
			if status != stOK {
				p.unexpected("WRITE "+file.name, status)
				return
			}

			left--
			if left == 0 {
				then()
			}
		})
	}
}

// readBack reads everything, as the first client.
func (w *World) readBack() {
	tree := w.oracle.tree
	process := w.oracle.setup
	w.oracle.readingBack = true
	process.client.busy++

	var steps []func(then func())
	for i := range tree.files {
		file := &tree.files[i]
		for block := range file.blocks {
			steps = append(steps, func(then func()) { process.readBlock(file, block, then) })
		}
	}
	for i := range tree.cuts {
		steps = append(steps, func(then func()) { process.readCut(&tree.cuts[i], then) })
	}

	for space := range spaces {
		for name := range spaceDirs * names {
			steps = append(steps, func(then func()) { process.lookup(space, name, then) })
		}
	}

	if w.rack == nil { // on shared disks, clients use only files of their own
		for i := range tree.shared {
			steps = append(steps, func(then func()) { process.readShared(&tree.shared[i], then) })
		}
		for i := range tree.counters {
			steps = append(steps, func(then func()) { process.increment(&tree.counters[i], then) })
		}
	}

	var run func(i int)
	run = func(i int) {
		if i == len(steps) {
			process.client.busy--
			return
		}
		steps[i](func() { run(i + 1) })
	}
	run(0)
}

// Files.

// stateFor calls fn with a stateid for I/O on a file. It is an open stateid, the anonymous stateid
// (also used as a placeholder in NFSv3), or "" if the session was lost.
func (p *clientProcess) stateFor(file *simFile, fn func(stateid string)) {
	// Half of the clients do I/O without opening the file, so that both ways are exercised.
	if p.client.v3 || p.client.num%2 == 1 {
		fn(anonymousStateID)
		return
	}
	p.openFile(file, fn)
}

// openFile opens a file unless it is already open, and calls fn with the stateid, or "" if the
// session was lost.
func (p *clientProcess) openFile(file *simFile, fn func(stateid string)) {
	session := p.client.session
	if id := p.opens[file.fh]; id != "" && p.generation == session.generation && session.id != "" {
		fn(id)
		return
	}

	p.compound(cacheReply, func(args *compound) {
		args.putFH(p.client.world.oracle.tree.root)
		args.open(p, shareBoth|wantNoDelegation, 0 /* deny */)
		args.existingFile(file.name)
		args.op(opGetFH)
	}, func(reply *results) {
		reply.next(opPutFH)
		id := reply.openResult()
		fh := reply.getFH()

		switch status := reply.check(); status {
		case stOK:
			if fh != file.fh {
				p.client.world.fail("client %d: OPEN %s: another handle than before", p.client.num, file.name)
				return
			}
			p.opens[file.fh] = id
			fn(id)
		case stLost:
			fn("")
		default:
			p.unexpected("OPEN "+file.name, status)
		}
	})
}

func (p *clientProcess) owner() string { return fmt.Sprintf("process %d", p.num) }

func (p *clientProcess) unexpected(what string, status nfsStatus) {
	p.client.world.fail("client %d process %d: %s: status %d", p.client.num, p.num, what, status)
}

// close closes a file if it is open.
func (p *clientProcess) close(file *simFile, then func()) {
	id := p.opens[file.fh]
	if id == "" || p.client.v3 || p.generation != p.client.session.generation {
		then()
		return
	}

	p.stateful(cacheReply, func(args *compound) {
		args.putFH(file.fh).op(opClose)
		args.Uint32(0) // seqid
		args.Fixed([]byte(id))
	}, func(reply *results) {
		reply.next(opPutFH)
		reply.next(opClose)
		delete(p.opens, file.fh)
		if status := reply.last; status != stOK && status != stLost {
			p.unexpected("CLOSE "+file.name, status)
			return
		}
		then()
	})
}

func (p *clientProcess) readBlock(file *simFile, block int, then func()) {
	pending := p.client.world.oracle.begin(p, registerKey(file, block), registerOp{})
	p.read(file, uint64(block*file.blockBytes), file.blockBytes, func(data []byte, status nfsStatus) {
		switch {
		case status == stLost:
			pending.drop()
			then()
			return
		case status != stOK:
			p.unexpected("READ "+file.name, status)
			return
		}

		value, ok := valueOf(data, file.blockBytes)
		if p.garbled(ok, fmt.Sprintf("from block %d of %s", block, file.name)) {
			pending.drop()
			then()
			return
		}

		pending.end(registerOp{value: value})
		then()
	})
}

// garbled fails the run and returns true unless ok is set, which says that a read returned data
// that some client wrote.
func (p *clientProcess) garbled(ok bool, where string) bool {
	if !ok {
		p.client.world.fail("client %d reads a mixture of values %s", p.client.num, where)
	}
	return !ok
}

// read reads count bytes from off, fewer at the end of the file.
func (p *clientProcess) read(file *simFile, off uint64, count int, got func(data []byte, status nfsStatus)) {
	if p.client.v3 {
		p.read3(file, off, count, got)
		return
	}

	p.stateFor(file, func(id string) {
		if id == "" {
			got(nil, stLost)
			return
		}
		p.read4(file.fh, id, off, count, got)
	})
}

func (p *clientProcess) read4(fh, stateid string, off uint64, count int, got func(data []byte, status nfsStatus)) {
	p.stateful(noCache, func(args *compound) {
		args.putFH(fh).op(opRead)
		args.Fixed([]byte(stateid))
		args.Uint64(off)
		args.Uint32(uint32(count))
	}, func(reply *results) {
		if status := reply.skip(opPutFH, opRead); status != stOK {
			got(nil, status)
			return
		}

		reply.Bool() // end of file
		data := reply.Opaque(maxOpaque)
		got(data, reply.check())
	})
}

func (p *clientProcess) writeBlock(file *simFile, block int, then func()) {
	oracle := &p.client.world.oracle
	value := oracle.newValue()
	p.stateFor(file, func(id string) {
		if id == "" {
			then() // the session was lost before anything was written
			return
		}

		pending := oracle.begin(p, registerKey(file, block), registerOp{write: true, value: value})
		done := p.changed(pending, "WRITE "+file.name, registerOp{}, then)
		p.write(file, id, block, contentOf(value, file.blockBytes), done)
	})
}

// changed returns the handler for the status of an operation that modifies a file. On success, it
// records out as the result.
func (p *clientProcess) changed(pending *record, what string, out any, then func()) func(status nfsStatus) {
	return func(status nfsStatus) {
		switch status {
		case stOK:
			pending.end(out)
		case stLost:
			pending.lost()
		default:
			p.unexpected(what, status)
			return
		}
		then()
	}
}

// write writes a block.
func (p *clientProcess) write(file *simFile, stateid string, block int, data []byte, done func(status nfsStatus)) {
	off := uint64(block * file.blockBytes)
	if p.client.v3 {
		p.write3(file, off, data, done)
		return
	}
	p.write4(file.fh, stateid, off, data, done)
}

func (p *clientProcess) write4(fh, stateid string, off uint64, data []byte, done func(status nfsStatus)) {
	p.stateful(cacheReply, func(args *compound) {
		args.putFH(fh).op(opWrite)
		args.Fixed([]byte(stateid))
		args.Uint64(off)
		args.Uint32(fileSync)
		args.Opaque(data)
	}, func(reply *results) {
		reply.skip(opPutFH, opWrite)
		if reply.last != stOK {
			done(reply.last)
			return
		}

		count := reply.Uint32()
		stable := reply.Uint32()
		complete := count == uint32(len(data)) && stable == fileSync
		if reply.check() == stOK && !complete {
			p.client.world.fail("client %d: WRITE of %d bytes answers %d, stable %d",
				p.client.num, len(data), count, stable)
			return
		}
		done(reply.check())
	})
}

// create creates a file, whose name must not exist, and closes it.
func (p *clientProcess) create(dir, name string, done func(status nfsStatus, fh string)) {
	p.createOpen(dir, name, func(status nfsStatus, fh, id string) {
		if status != stOK {
			done(status, "")
			return
		}

		p.stateful(cacheReply, func(args *compound) {
			args.putFH(fh).op(opClose)
			args.Uint32(0) // seqid
			args.Fixed([]byte(id))
		}, func(reply *results) {
			// The handle may be stale, because another process can remove the file meanwhile.
			if status := reply.skip(opPutFH, opClose); status != stOK && status != stLost && status != stStale {
				p.unexpected("CLOSE "+name, status)
				return
			}
			done(stOK, fh)
		})
	})
}

// createOpen is like create, but leaves the file open.
func (p *clientProcess) createOpen(dir, name string, done func(status nfsStatus, fh, id string)) {
	p.compound(cacheReply, func(args *compound) {
		args.putFH(dir)
		args.open(p, shareBoth|wantNoDelegation, 0 /* deny */)

		args.Uint32(1) // OPEN4_CREATE
		// Both modes fail if the name exists. NFSv4.0 does not have the second.
		if p.client.num%2 == 0 || p.client.v40 {
			args.Uint32(1) // GUARDED4
		} else {
			args.Uint32(3) // EXCLUSIVE4_1
			args.Uint64(p.rng.Uint64())
		}
		args.attrMode(0o666)

		args.Uint32(0) // CLAIM_NULL
		args.String(name)
		args.op(opGetFH)
	}, func(reply *results) {
		reply.next(opPutFH)
		id := reply.openResult()
		fh := reply.getFH()
		done(reply.check(), fh, id)
	})
}

// open begins an OPEN. The caller appends whether to create the file, and its name.
func (c *compound) open(process *clientProcess, access, deny uint32) {
	c.op(opOpen)
	c.Uint32(0) // seqid
	c.Uint32(access)
	c.Uint32(deny)
	c.Uint64(process.client.session.clientID)
	c.String(process.owner())
}

// existingFile completes an OPEN that does not create its file.
func (c *compound) existingFile(name string) {
	c.Uint32(0) // OPEN4_NOCREATE
	c.Uint32(0) // CLAIM_NULL
	c.String(name)
}

// attrMode appends attributes that consist of a mode.
func (c *compound) attrMode(mode uint32) {
	const modeAttribute = 33
	c.Uint32(2) // number of words in the bitmap
	c.Uint32(0) // attributes 0 to 31
	c.Uint32(1 << (modeAttribute - 32))

	var e xdr.Encoder
	e.Uint32(mode)
	c.Opaque(e.Bytes())
}

// openResult reads the result of an OPEN, and returns its stateid, or "" if it has failed.
func (r *results) openResult() (id string) {
	if r.next(opOpen) != stOK {
		return ""
	}

	id = string(r.Fixed(stateIDBytes))
	r.changeInfo()
	r.Uint32() // flags
	r.skipBitmap()

	switch r.Uint32() {
	case 1: // a read delegation, with its ACE
		r.delegation = string(r.Fixed(stateIDBytes))
		r.Fixed(4 * 4) // the recall flag, and the ACE's type, flags and mask
		r.String(100)  // the ACE's principal
	case 3: // no delegation, with a reason
		const contention, resource = 1, 2
		if why := r.Uint32(); why == contention || why == resource {
			r.Bool() // whether the server will offer one later
		}
	}
	return id
}

// Version 3.

// call3 makes an NFSv3 call, and repeats it for as long as the server asks for a delay.
func (p *clientProcess) call3(proc uint32, args func(e *xdr.Encoder), done func(status nfsStatus, d *xdr.Decoder)) {
	var e xdr.Encoder
	args(&e)

	p.client.send(rpc.ProgNFS, 3 /* version */, proc, e.Bytes(), func(data []byte) {
		d := xdr.NewDecoder(data)
		status := nfsStatus(d.Uint32())
		if status == stDelay {
			p.client.world.after(20*msec, func() { p.call3(proc, args, done) })
			return
		}
		done(status, d)
	})
}

// nameArgs3 returns the encoder of arguments that consist of a directory and a name.
func nameArgs3(dir, name string) func(e *xdr.Encoder) {
	return func(e *xdr.Encoder) {
		e.String(dir)
		e.String(name)
	}
}

const (
	attr3Bytes = 84
	maxHandle3 = 64
)

// skipAttr3 skips a post_op_attr, whose attributes are optional.
func skipAttr3(d *xdr.Decoder) {
	if d.Bool() {
		d.Fixed(attr3Bytes)
	}
}

func (p *clientProcess) read3(file *simFile, off uint64, count int, done func(data []byte, status nfsStatus)) {
	p.call3(proc3Read, func(e *xdr.Encoder) {
		e.String(file.fh)
		e.Uint64(off)
		e.Uint32(uint32(count))
	}, func(status nfsStatus, d *xdr.Decoder) {
		skipAttr3(d)
		if status != stOK {
			done(nil, status)
			return
		}

		d.Uint32() // count
		d.Bool()   // end of file
		data := d.Opaque(maxOpaque)
		if d.Err() != nil {
			status = stMalformed
		}
		done(data, status)
	})
}

func (p *clientProcess) write3(file *simFile, off uint64, data []byte, done func(status nfsStatus)) {
	p.call3(proc3Write, func(e *xdr.Encoder) {
		e.String(file.fh)
		e.Uint64(off)
		e.Uint32(uint32(len(data)))
		e.Uint32(fileSync)
		e.Opaque(data)
	}, func(status nfsStatus, _ *xdr.Decoder) { done(status) })
}
