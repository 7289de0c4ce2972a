package sim

import (
	"fmt"
	"slices"

	"holdfast/internal/wire/xdr"
)

// A hoarder is a client process that works on a disk shared with other volumes. Greedy hoarders
// keep writing new files, even after out-of-space errors. All hoarders overwrite, read and remove
// their own files, which must keep working however much space the others use.
type hoarder struct {
	process *clientProcess
	greedy  bool
	files   []*hoard
	made    int // total files created
}

// hoard is a file that only its hoarder modifies.
type hoard struct {
	name, fh string
	value    uint64 // 0 if nothing has been written
}

const (
	hoardBytes = 8 << 10
	// hoardFirst is the number of files that each hoarder creates before any becomes greedy.
	hoardFirst = 2
	// hoardPause is the longest pause between a hoarder's calls. Together, the hoarders write as
	// fast as a disk of the size that package capacity sees.
	hoardPause = 500 * msec
	// hoardTimeout bounds a call that needs no space. It covers an election and the time for a
	// client to find the new leader.
	hoardTimeout = 10 * sec
)

// Procedures of NFSv3.
const (
	proc3SetAttr = 2
	proc3Lookup  = 3
	proc3Read    = 6
	proc3Write   = 7
	proc3Create  = 8
	proc3Remove  = 12
	proc3Rename  = 14
)

// startHoarders starts the hoarders.
func (w *World) startHoarders() {
	w.rack.started++
	for _, client := range w.clients {
		for slot := range slotCount {
			process := client.process(slot)
			if !w.cfg.works(process.id) {
				continue
			}

			process.client.busy++
			w.rack.hoarders++
			h := &hoarder{process: process, greedy: slot > 0}
			w.after(process.rng.Int64N(50*msec), h.begin)
		}
	}
}

// begin creates the initial files.
func (h *hoarder) begin() {
	if len(h.files) < hoardFirst {
		h.grow(func(status nfsStatus) {
			if status != stOK {
				h.process.unexpected("growth on a disk with room", status)
				return
			}
			h.begin()
		})
		return
	}

	h.process.client.world.rack.ready++
	h.act()
}

// act performs operations one after another.
func (h *hoarder) act() {
	process := h.process
	world := h.process.client.world
	if !world.working {
		h.clean()
		return
	}

	world.after(process.rng.Int64N(hoardPause), func() {
		then := func(nfsStatus) { h.act() }
		greedy := h.greedy && world.rack.settled()
		switch roll := process.rng.IntN(20); {
		case greedy && roll < 12:
			h.grow(then)
		case roll < 13 && len(h.files) > hoardFirst:
			h.remove(process.rng.IntN(len(h.files)), then)
		case roll < 17:
			h.write(pick(process.rng, h.files...), then)
		default:
			h.read(pick(process.rng, h.files...), then)
		}
	})
}

// clean removes all files and then checks that space is available again.
func (h *hoarder) clean() {
	world := h.process.client.world
	if len(h.files) > 0 {
		h.remove(0, func(nfsStatus) { h.clean() })
		return
	}

	world.rack.cleaned++

	// The check begins once all hoarders have removed their files.
	began := int64(0)
	var again func()
	again = func() {
		if world.rack.cleaned < world.rack.hoarders {
			world.after(50*msec, again)
			return
		}
		if began == 0 {
			began = world.now
		}

		h.grow(func(status nfsStatus) {
			switch {
			case status == stOK:
				h.process.client.busy--
			case world.now-began > hoardTimeout:
				world.fail("client %d finds no room %d s after everything was removed",
					h.process.client.num, (world.now-began)/sec)
			default:
				world.after(100*msec, again)
			}
		})
	}
	again()
}

// mustSucceed makes a call that needs no space and therefore must succeed.
func (h *hoarder) mustSucceed(what string, proc uint32, args func(e *xdr.Encoder), done func(d *xdr.Decoder)) {
	world := h.process.client.world
	outgrown := func(id uint64) bool { return world.rack.disks[id].outgrown }

	began := world.now
	h.process.call3(proc, args, func(status nfsStatus, d *xdr.Decoder) {
		if status == stNoSpace && proc == proc3Write && slices.ContainsFunc(world.first, outgrown) {
			world.after(100*msec, func() { h.mustSucceed(what, proc, args, done) }) // the majority may need that disk
			return
		}

		if status != stOK {
			h.process.unexpected(what, status)
			return
		}
		if took := world.now - began; took > hoardTimeout {
			world.fail("client %d waits for %d ms with %s: %s", h.process.client.num, took/msec, what, world.describe())
			return
		}
		done(d)
	})
}

// grow creates and writes a file. done receives stNoSpace if there was no space for it.
func (h *hoarder) grow(done func(nfsStatus)) {
	process := h.process
	world := h.process.client.world
	h.made++
	own := &hoard{name: fmt.Sprintf("hoard%d-%d", process.id, h.made)}

	process.call3(proc3Create, func(e *xdr.Encoder) {
		e.String(world.oracle.tree.root)
		e.String(own.name)
		e.Uint32(1) // GUARDED
		for range 6 {
			e.Uint32(0) // no attributes
		}
	}, func(status nfsStatus, d *xdr.Decoder) {
		if status == stNoSpace {
			world.stats.Refused++
			done(status)
			return
		}

		if status == stOK && d.Bool() { // a handle follows
			own.fh = d.String(maxOpaque)
		}
		if status != stOK || d.Err() != nil || own.fh == "" {
			process.unexpected("CREATE "+own.name, status)
			return
		}

		h.files = append(h.files, own)
		value := world.oracle.newValue()
		process.write3(&simFile{fh: own.fh}, 0, contentOf(value, hoardBytes), func(status nfsStatus) {
			switch status {
			case stOK:
				own.value = value
			case stNoSpace:
				world.stats.Refused++
			default:
				process.unexpected("WRITE "+own.name, status)
				return
			}
			done(status)
		})
	})
}

// write overwrites a file.
func (h *hoarder) write(own *hoard, done func(nfsStatus)) {
	// An empty file is read instead, because a first write needs space and so might fail.
	if own.value == 0 {
		h.read(own, done)
		return
	}

	value := h.process.client.world.oracle.newValue()
	h.mustSucceed("WRITE over "+own.name, proc3Write, func(e *xdr.Encoder) {
		e.String(own.fh)
		e.Uint64(0) // offset
		e.Uint32(hoardBytes)
		e.Uint32(fileSync)
		e.Opaque(contentOf(value, hoardBytes))
	}, func(*xdr.Decoder) {
		own.value = value
		done(stOK)
	})
}

// read checks that a file holds the last value written.
func (h *hoarder) read(own *hoard, done func(nfsStatus)) {
	h.mustSucceed("READ "+own.name, proc3Read, func(e *xdr.Encoder) {
		e.String(own.fh)
		e.Uint64(0) // offset
		e.Uint32(hoardBytes)
	}, func(d *xdr.Decoder) {
		skipAttr3(d)
		d.Uint32() // count
		d.Bool()   // end of file
		data := d.Opaque(maxOpaque)

		got, whole := valueOf(data, hoardBytes)
		correct := whole && got == own.value
		if own.value == 0 {
			correct = len(data) == 0
		}
		if d.Err() != nil || !correct {
			h.process.client.world.fail("client %d reads %d in %s, where it has written %d",
				h.process.client.num, got, own.name, own.value)
			return
		}
		done(stOK)
	})
}

// remove removes a file.
func (h *hoarder) remove(i int, done func(nfsStatus)) {
	own := h.files[i]
	h.mustSucceed("REMOVE "+own.name, proc3Remove, func(e *xdr.Encoder) {
		e.String(h.process.client.world.oracle.tree.root)
		e.String(own.name)
	}, func(*xdr.Decoder) {
		h.files = slices.Delete(h.files, i, i+1)
		done(stOK)
	})
}
