package loadgen

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"holdfast/internal/wire/nfsclient"
)

const (
	probeName  = "probe"
	probeBytes = 512
	probeSlots = 128 // slots that the probe writes in rotation
	// ackHistory is the number of acknowledgments remembered: 20 minutes' worth at 100 per second.
	ackHistory = 120_000
)

// probe is a worker that writes a few bytes every few milliseconds and waits for each write to
// reach stable storage, as a database does. Its longest wait is the outage that a user experiences.
type probe struct {
	w    *Workload
	file nfsclient.File
	next uint64 // number of the next write
	due  time.Time
	acks ackLog
}

func (w *Workload) newProbe(ctx context.Context) (worker, error) {
	c, err := w.mount(ctx)
	if err != nil {
		return nil, err
	}
	p := &probe{w: w}
	if p.file, err = c.Open(ctx, w.dir, probeName, nfsclient.OpenOptions{Create: nfsclient.Guarded}); err != nil {
		return nil, fmt.Errorf("creating %s: %w", probeName, err)
	}
	w.probe = p
	return p, nil
}

func probeRecord(n uint64) []byte {
	b := make([]byte, 0, probeBytes)
	for len(b) < probeBytes {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func (p *probe) step(ctx context.Context) error {
	p.w.pause(ctx, time.Until(p.due))
	p.due = time.Now().Add(p.w.cfg.ProbeInterval)
	if err := p.file.Write(ctx, probeRecord(p.next), p.next%probeSlots*probeBytes, nfsclient.FileSync); err != nil {
		return fmt.Errorf("writing to %s: %w", probeName, err)
	}
	p.acks.add(time.Now())
	p.next++
	p.w.recordOps(1, probeBytes)
	return nil
}

func (p *probe) verify(ctx context.Context, fresh Client) error {
	f, err := fresh.Open(ctx, p.w.dir, probeName, nfsclient.OpenOptions{Read: true})
	if err != nil {
		return fmt.Errorf("opening %s: %w", probeName, err)
	}
	got := make([]byte, probeBytes)
	// The write after the last acknowledged write may have been interrupted, so its slot may hold
	// either the old or the new record.
	for n := p.next - min(p.next, probeSlots-1); n < p.next; n++ {
		read, _, err := f.Read(ctx, got, n%probeSlots*probeBytes)
		if err != nil {
			return fmt.Errorf("reading %s: %w", probeName, err)
		}
		var bad differences
		if bad.compare(probeRecord(n), got[:read], 0); bad.count > 0 {
			p.w.findings.addLost(uint64(bad.count), "%s: write number %d is missing", probeName, n)
		}
	}
	return f.Close(ctx)
}

// ackLog records when writes were acknowledged. The zero value is ready for use.
type ackLog struct {
	mu    sync.Mutex // guards the fields below
	times []time.Time
	at    int // index of the oldest entry once times is full
}

func (l *ackLog) add(t time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.times) < ackHistory {
		l.times = append(l.times, t)
		return
	}
	l.times[l.at] = t
	l.at = (l.at + 1) % len(l.times)
}

// gap returns the longest pause between consecutive acknowledgments, considering only pauses that
// overlap the window [from, to]. A pause that is still in progress counts until the end of the
// window.
func (l *ackLog) gap(from, to time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	last := from
	for i := range l.times {
		t := l.times[(l.at+i)%len(l.times)]
		if !t.After(from) {
			last = t
			continue
		}
		longest = max(longest, t.Sub(last))
		if last = t; t.After(to) {
			return longest
		}
	}
	if to.After(last) {
		longest = max(longest, to.Sub(last))
	}
	return longest
}
