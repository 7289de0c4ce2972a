package clock

import (
	"testing"
	"time"
)

// machine provides fake clocks that a test controls.
type machine struct {
	mono, wall, boot time.Duration
	calls            int // system calls
}

func (m *machine) pass(d time.Duration) {
	m.mono += d
	m.wall += d
	m.boot += d
}

// suspend lets time pass while the monotonic clock stands still.
func (m *machine) suspend(d time.Duration) {
	m.wall += d
	m.boot += d
}

func (m *machine) clock() *bootTime {
	return &bootTime{
		boot: func() int64 {
			m.calls++
			return int64(m.boot)
		},
		clocks: func() (mono, wall int64) { return int64(m.mono), int64(m.wall) },
	}
}

func TestBootTime(t *testing.T) {
	tests := []struct {
		name string
		do   func(m *machine)
		want time.Duration // expected advance of the clock
	}{
		{"time passes", func(m *machine) { m.pass(time.Millisecond) }, time.Millisecond},
		{"a long time passes", func(m *machine) { m.pass(time.Hour) }, time.Hour},
		{"suspended", func(m *machine) { m.suspend(5 * time.Second) }, 5 * time.Second},
		{"suspended for a moment", func(m *machine) { m.suspend(2 * time.Millisecond) }, 2 * time.Millisecond},
		{"suspended, and the wall clock is set back", func(m *machine) {
			m.suspend(time.Minute)
			m.wall -= time.Hour
		}, time.Minute},
		{"suspended without the wall clock", func(m *machine) {
			m.boot += time.Second
			m.pass(101 * time.Millisecond)
		}, 1101 * time.Millisecond},
		{"the wall clock is set", func(m *machine) { m.wall += time.Hour }, 0},
		{"the wall clock is set back", func(m *machine) { m.wall -= time.Hour }, 0},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			m := &machine{mono: time.Second, wall: 1e6 * time.Hour, boot: time.Hour}
			c := m.clock()
			before := c.now()
			if before != int64(m.boot) {
				t.Errorf("it is %v, want %v", time.Duration(before), m.boot)
			}

			test.do(m)
			if d := time.Duration(c.now() - before); d != test.want {
				t.Errorf("it is %v later, want %v", d, test.want)
			}
		})
	}
}

// TestBootTimeCalls checks that frequent reads of the clock do not each cost a system call.
func TestBootTimeCalls(t *testing.T) {
	m := new(machine)
	c := m.clock()
	for range 100_000 {
		m.pass(10 * time.Microsecond)
		c.now()
	}

	if most := 12 * checkTries; m.calls > most {
		t.Errorf("%d system calls in a second, want at most %d", m.calls, most)
	}
}

func TestSystemNeverStepsBack(t *testing.T) {
	last := system.boot() - int64(time.Millisecond)
	for range 100_000 {
		now := System{}.MonotonicNS()
		if now < last {
			t.Fatalf("the clock stepped back by %v, want it to be monotonic", time.Duration(last-now))
		}
		last = now
	}

	if late := system.boot() - last; late > int64(time.Second) {
		t.Errorf("the clock is %v behind CLOCK_BOOTTIME, want at most 1s", time.Duration(late))
	}
}

func BenchmarkMonotonicNS(b *testing.B) {
	for b.Loop() {
		System{}.MonotonicNS()
	}
}

func BenchmarkSystemCall(b *testing.B) {
	for b.Loop() {
		system.boot()
	}
}
