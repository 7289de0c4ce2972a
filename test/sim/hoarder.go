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
	p      *process
	greedy bool
	files  []*hoard
	made   int // total files created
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
	proc3Read   = 6
	proc3Write  = 7
	proc3Create = 8
	proc3Remove = 12
)

// startHoarders starts the hoarders.
func (w *World) startHoarders() {
	w.rack.manned++
	for _, c := range w.clients {
		for slot := range slotCount {
			p := c.process(slot)
			if !w.cfg.works(p.id) {
				continue
			}
			p.c.busy++
			w.rack.hoarders++
			h := &hoarder{p: p, greedy: slot > 0}
			w.after(p.rng.Int64N(50*msec), h.begin)
		}
	}
}

// begin creates the initial files.
func (h *hoarder) begin() {
	if len(h.files) < hoardFirst {
		h.grow(func(st status) {
			if st != stOK {
				h.p.unexpected("growth on a disk with room", st)
				return
			}
			h.begin()
		})
		return
	}
	h.p.c.w.rack.ready++
	h.act()
}

// act performs operations one after another.
func (h *hoarder) act() {
	p, w := h.p, h.p.c.w
	if !w.working {
		h.clean()
		return
	}
	w.after(p.rng.Int64N(hoardPause), func() {
		then := func(status) { h.act() }
		greedy := h.greedy && w.rack.settled()
		switch k := p.rng.IntN(20); {
		case greedy && k < 12:
			h.grow(then)
		case k < 13 && len(h.files) > hoardFirst:
			h.remove(p.rng.IntN(len(h.files)), then)
		case k < 17:
			h.write(h.files[p.rng.IntN(len(h.files))], then)
		default:
			h.read(h.files[p.rng.IntN(len(h.files))], then)
		}
	})
}

// clean removes all files and then checks that space is available again.
func (h *hoarder) clean() {
	w := h.p.c.w
	if len(h.files) > 0 {
		h.remove(0, func(status) { h.clean() })
		return
	}
	w.rack.cleaned++
	began := int64(0)
	var again func()
	again = func() {
		if w.rack.cleaned < w.rack.hoarders {
			w.after(50*msec, again)
			return
		}
		if began == 0 {
			began = w.now
		}
		h.grow(func(st status) {
			switch {
			case st == stOK:
				h.p.c.busy--
			case w.now-began > hoardTimeout:
				w.fail("client %d finds no room %d s after everything was removed", h.p.c.num, (w.now-began)/sec)
			default:
				w.after(100*msec, again)
			}
		})
	}
	again()
}

// mustSucceed makes a call that needs no space and therefore must succeed.
func (h *hoarder) mustSucceed(what string, proc uint32, args func(e *xdr.Encoder), done func(d *xdr.Decoder)) {
	w := h.p.c.w
	began := w.now
	h.p.call3(proc, args, func(st status, d *xdr.Decoder) {
		if st == stNoSpace && proc == proc3Write && slices.ContainsFunc(w.first, func(id uint64) bool { return w.rack.disks[id].outgrown }) {
			w.after(100*msec, func() { h.mustSucceed(what, proc, args, done) }) // the majority may need that disk
			return
		}
		if st != stOK {
			h.p.unexpected(what, st)
			return
		}
		if took := w.now - began; took > hoardTimeout {
			w.fail("client %d waits for %d ms with %s: %s", h.p.c.num, took/msec, what, w.describe())
			return
		}
		done(d)
	})
}

// grow creates and writes a file. done receives stNoSpace if there was no space for it.
func (h *hoarder) grow(done func(status)) {
	p, w := h.p, h.p.c.w
	h.made++
	f := &hoard{name: fmt.Sprintf("hoard%d-%d", p.id, h.made)}
	p.call3(proc3Create, func(e *xdr.Encoder) {
		e.String(w.oracle.tree.root)
		e.String(f.name)
		e.Uint32(1) // GUARDED
		for range 6 {
			e.Uint32(0) // no attributes
		}
	}, func(st status, d *xdr.Decoder) {
		if st == stNoSpace {
			w.stats.Refused++
			done(st)
			return
		}
		if st == stOK && d.Bool() {
			f.fh = d.String(maxOpaque)
		}
		if st != stOK || d.Err() != nil || f.fh == "" {
			p.unexpected("CREATE "+f.name, st)
			return
		}
		h.files = append(h.files, f)
		value := h.value()
		p.write3(&file{fh: f.fh}, 0, contentOf(value, hoardBytes), func(st status) {
			switch st {
			case stOK:
				f.value = value
			case stNoSpace:
				w.stats.Refused++
			default:
				p.unexpected("WRITE "+f.name, st)
				return
			}
			done(st)
		})
	})
}

func (h *hoarder) value() uint64 {
	o := &h.p.c.w.oracle
	o.values++
	return o.values
}

// write overwrites a file.
func (h *hoarder) write(f *hoard, done func(status)) {
	if f.value == 0 {
		h.read(f, done)
		return
	}
	value := h.value()
	h.mustSucceed("WRITE over "+f.name, proc3Write, func(e *xdr.Encoder) {
		e.String(f.fh)
		e.Uint64(0)
		e.Uint32(hoardBytes)
		e.Uint32(2)
		e.Opaque(contentOf(value, hoardBytes))
	}, func(*xdr.Decoder) {
		f.value = value
		done(stOK)
	})
}

// read checks that a file holds the last value written.
func (h *hoarder) read(f *hoard, done func(status)) {
	h.mustSucceed("READ "+f.name, proc3Read, func(e *xdr.Encoder) {
		e.String(f.fh)
		e.Uint64(0)
		e.Uint32(hoardBytes)
	}, func(d *xdr.Decoder) {
		skipAttr3(d)
		d.Uint32()
		d.Bool()
		b := d.Opaque(maxOpaque)
		got, whole := valueOf(b, hoardBytes)
		if d.Err() != nil || (f.value == 0 && len(b) > 0) || (f.value != 0 && (!whole || got != f.value)) {
			h.p.c.w.fail("client %d reads %d in %s, where it has written %d", h.p.c.num, got, f.name, f.value)
			return
		}
		done(stOK)
	})
}

// remove removes a file.
func (h *hoarder) remove(i int, done func(status)) {
	f := h.files[i]
	h.mustSucceed("REMOVE "+f.name, proc3Remove, func(e *xdr.Encoder) {
		e.String(h.p.c.w.oracle.tree.root)
		e.String(f.name)
	}, func(*xdr.Decoder) {
		h.files = slices.Delete(h.files, i, i+1)
		done(stOK)
	})
}
