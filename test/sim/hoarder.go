package sim

import (
	"fmt"
	"slices"

	"holdfast/internal/wire/xdr"
)

// A hoarder is a client's process that works on a disk shared with other volumes. Greedy ones write
// new files until they are told that there is no space, and on; all overwrite, read and remove what
// they have, which must go on whatever others take.
type hoarder struct {
	p      *process
	greedy bool
	files  []*hoard
	made   int // files, ever
}

// hoard is a file of a hoarder, who alone changes it.
type hoard struct {
	name, fh string
	value    uint64 // 0: nothing is written
}

const (
	hoardBytes = 8 << 10
	// hoardFirst is how many files each has before anybody is greedy.
	hoardFirst = 2
	// hoardPause is the longest time between two calls of one. All together write as fast as disks
	// of the size that package capacity sees.
	hoardPause = 500 * msec
	// hoardPatience is how long a call may take that needs no room: an election, and time for a
	// client to find the new leader.
	hoardPatience = 10 * sec
)

// Procedures of NFSv3.
const (
	proc3Read   = 6
	proc3Write  = 7
	proc3Create = 8
	proc3Remove = 12
)

// startHoarders sets the clients to work.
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

// begin makes the first files.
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

// act does one thing after the other.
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

// clean removes everything, and then finds that there is room again.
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
			case w.now-began > hoardPatience:
				w.fail("client %d finds no room %d s after everything was removed", h.p.c.num, (w.now-began)/sec)
			default:
				w.after(100*msec, again)
			}
		})
	}
	again()
}

// needed makes a call that needs no room, and so must be done.
func (h *hoarder) needed(what string, proc uint32, args func(e *xdr.Encoder), done func(d *xdr.Decoder)) {
	w := h.p.c.w
	began := w.now
	h.p.call3(proc, args, func(st status, d *xdr.Decoder) {
		if st != stOK {
			h.p.unexpected(what, st)
			return
		}
		if took := w.now - began; took > hoardPatience {
			w.fail("client %d waits for %d ms with %s: %s", h.p.c.num, took/msec, what, w.describe())
			return
		}
		done(d)
	})
}

// grow makes a file and writes it. done gets stNoSpace if there was none for it.
func (h *hoarder) grow(done func(status)) {
	p, w := h.p, h.p.c.w
	h.made++
	f := &hoard{name: fmt.Sprintf("hoard%d-%d", p.id, h.made)}
	p.call3(proc3Create, func(e *xdr.Encoder) {
		e.String(w.oracle.tree.root)
		e.String(f.name)
		e.Uint32(1) // GUARDED
		for range 6 {
			e.Uint32(0) // nothing is set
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
		p.write3(&file{fh: f.fh}, 0, content(value, hoardBytes), func(st status) {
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
	h.needed("WRITE over "+f.name, proc3Write, func(e *xdr.Encoder) {
		e.String(f.fh)
		e.Uint64(0)
		e.Uint32(hoardBytes)
		e.Uint32(2)
		e.Opaque(content(value, hoardBytes))
	}, func(*xdr.Decoder) {
		f.value = value
		done(stOK)
	})
}

// read finds in a file what was written last.
func (h *hoarder) read(f *hoard, done func(status)) {
	h.needed("READ "+f.name, proc3Read, func(e *xdr.Encoder) {
		e.String(f.fh)
		e.Uint64(0)
		e.Uint32(hoardBytes)
	}, func(d *xdr.Decoder) {
		skipAttr3(d)
		d.Uint32()
		d.Bool()
		b := d.Opaque(maxOpaque)
		got, whole := valueOf(b, hoardBytes)
		if d.Err() != nil || f.value == 0 && len(b) > 0 || f.value != 0 && (!whole || got != f.value) {
			h.p.c.w.fail("client %d reads %d in %s, where it has written %d", h.p.c.num, got, f.name, f.value)
			return
		}
		done(stOK)
	})
}

// remove removes a file.
func (h *hoarder) remove(i int, done func(status)) {
	f := h.files[i]
	h.needed("REMOVE "+f.name, proc3Remove, func(e *xdr.Encoder) {
		e.String(h.p.c.w.oracle.tree.root)
		e.String(f.name)
	}, func(*xdr.Decoder) {
		h.files = slices.Delete(h.files, i, i+1)
		done(stOK)
	})
}
