package sim

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Shrunk is a failing run that has been minimized.
type Shrunk struct {
	// Config is the configuration of the smaller run.
	Config Config
	// Err is the smaller run's failure, from the same check as the original failure.
	Err error
	// Before and After are the sizes of the two runs. Runs is the number of runs tried.
	Before, After Size
	Runs          int
	// Events lists the last events of the smaller run that relate to its failure.
	Events []string
}

// Size measures how much happened in a run.
type Size struct {
	Faults, Processes int
	Events            uint64
	Simulated         time.Duration
}

func (s Size) String() string {
	return fmt.Sprintf("%d faults, %d processes, %d events, %v",
		s.Faults, s.Processes, s.Events, s.Simulated.Round(time.Millisecond))
}

// shrinker holds the smallest run found so far that fails like the original.
type shrinker struct {
	ctx   context.Context
	best  Config
	world *World // the run of best
	class string
	runs  int
}

// Shrink minimizes a failing run until ctx is done. It removes faults, processes, operations, nodes
// and time, and keeps each variant that still fails in the same way (delta debugging). It returns
// nil if cfg does not fail.
func Shrink(ctx context.Context, cfg Config) *Shrunk {
	cfg.Log = nil
	world := New(cfg)
	if world.Run() == nil {
		return nil
	}

	search := &shrinker{ctx: ctx, class: world.class, runs: 1}
	before := world.size()
	search.keep(world)
	for more := true; more && ctx.Err() == nil; {
		more = search.round()
	}
	if len(search.best.Processes) == world.faults.clients()*slotCount {
		search.best.Processes = nil // it means all, and needs no flag
	}

	out := &Shrunk{
		Config: search.best,
		Err:    search.world.err,
		Before: before,
		After:  search.world.size(),
		Runs:   search.runs,
	}
	out.Events = story(search.best)
	return out
}

func (w *World) size() Size {
	return Size{
		Faults:    len(w.strikes),
		Processes: len(w.processes()),
		Events:    w.stats.Events,
		Simulated: time.Duration(w.now),
	}
}

// processes returns the numbers of the enabled processes.
func (w *World) processes() []int {
	all := []int{} // nil would select all processes
	for id := range w.faults.clients() * slotCount {
		if w.cfg.works(id) {
			all = append(all, id)
		}
	}
	return all
}

// keep records a failing run as the best so far. It makes the seed's choices explicit and drops
// everything after the failure.
func (s *shrinker) keep(world *World) {
	cfg := world.cfg
	if world.chaos {
		cfg.Duration = min(cfg.Duration, time.Duration(world.now-world.began+msec))
	}

	cfg.Only = []int{} // nil would select all faults
	for _, strike := range world.strikes {
		cfg.Only = append(cfg.Only, strike.Ordinal)
	}
	if cfg.Mutation.faults() != nil {
		cfg.Faults = nil // follows from the mutation
	}
	cfg.Processes = world.processes()

	s.best = cfg
	s.world = world
}

// try keeps a smaller run if it fails in the same way after no more events.
func (s *shrinker) try(cfg Config) bool {
	if s.ctx.Err() != nil {
		return false
	}

	s.runs++
	world := New(cfg)
	world.limit = s.world.stats.Events
	if world.Run() == nil || world.class != s.class {
		return false
	}

	s.keep(world)
	return true
}

// round tries every reduction once and reports whether any succeeded.
func (s *shrinker) round() bool {
	size := s.world.size()
	s.kinds()
	s.list(func(c *Config) *[]int { return &c.Only })
	s.list(func(c *Config) *[]int { return &c.Processes })
	s.number(func(c *Config) *int { return &c.Operations }, 1 /* low */, 64 /* high */)
	if s.best.Kind != Witnessed { // that kind has a fixed size
		s.number(func(c *Config) *int { return &c.Nodes }, 1, s.best.Nodes)
	}
	s.time()
	return s.world.size() != size
}

// kinds tries removing all faults of each kind.
func (s *shrinker) kinds() {
	for _, name := range FaultNames() {
		var without []int
		for _, strike := range s.world.strikes {
			if strike.Kind != name {
				without = append(without, strike.Ordinal)
			}
		}

		if len(without) < len(s.world.strikes) {
			cfg := s.best
			cfg.Only = append([]int{}, without...) // nil would select all faults
			s.try(cfg)
		}
	}
}

// list tries removing elements from a list, first in halves and then in ever smaller parts.
func (s *shrinker) list(field func(*Config) *[]int) {
	for part := (len(*field(&s.best)) + 1) / 2; part > 0 && s.ctx.Err() == nil; part /= 2 {
		for at := 0; at < len(*field(&s.best)); {
			cfg := s.best
			all := *field(&cfg)
			// An empty list must not become nil, which selects everything.
			*field(&cfg) = slices.Delete(slices.Clone(all), at, min(at+part, len(all)))
			if !s.try(cfg) {
				at += part
			}
		}
	}
}

// number lowers a field by bisection, at most to low. It starts from high if the field is 0, which
// means unlimited.
func (s *shrinker) number(field func(*Config) *int, low, high int) {
	if n := *field(&s.best); n != 0 {
		high = n
	}

	for low < high && s.ctx.Err() == nil {
		cfg := s.best
		middle := (low + high) / 2
		*field(&cfg) = middle
		if s.try(cfg) {
			high = middle
		} else {
			low = middle + 1
		}
	}
}

// time tries stopping the faults and the clients earlier.
func (s *shrinker) time() {
	low := time.Duration(0)
	high := s.best.Duration
	for high-low > 50*time.Millisecond && s.ctx.Err() == nil {
		cfg := s.best
		cfg.Duration = (low + high) / 2
		if s.try(cfg) {
			high = min(cfg.Duration, s.best.Duration) // keep may have shortened it further
		} else {
			low = cfg.Duration
		}
	}
}

// classOf identifies a failure by the check that failed, using the text of the check's message and
// of its error without the numbers.
func classOf(format string, args []any) string {
	class := format
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			text, _, _ := strings.Cut(err.Error(), "\n")
			class += "|" + strings.Map(func(r rune) rune {
				if r >= '0' && r <= '9' {
					return -1 // drops the digit
				}
				return r
			}, text)
		}
	}
	return class
}

// storyLines bounds the number of events in a Shrunk.
const storyLines = 60

// story reruns a failing run and returns the last events that relate to the failure: cluster
// events, and the calls of the client or entry that the failure names.
func story(cfg Config) []string {
	var log bytes.Buffer
	cfg.Log = &log
	world := New(cfg)
	_ = world.Run()
	if world.err == nil {
		return nil
	}

	var lines []string
	for line := range strings.Lines(log.String()) {
		line = strings.TrimRight(line, "\n")
		if world.concerns(line) {
			lines = append(lines, line)
		}
	}
	return lines[max(0, len(lines)-storyLines):]
}

// concerns reports whether a log line relates to the failure.
func (w *World) concerns(line string) bool {
	// An event's line starts with its time in 12 columns, and a space.
	if len(line) < 14 || (line[0] == ' ' && line[12] != ' ') {
		return true // part of a history
	}

	what := line[13:]
	name, args := parseNote(what)
	switch name {
	case "send", "checkpoint":
		return false
	case "call", "reply":
		return len(args) > 0 && w.names("client", args[0])
	case "applied":
		if len(args) < 2 {
			return false
		}
		index := args[1]
		// "but" precedes the index in "..., but 17 was acknowledged".
		return w.names("index", index) || w.names("entry", index) || w.names("but", index)
	}

	var client uint64 = math.MaxUint64
	if n, _ := fmt.Sscanf(what, "client %d ", &client); n == 1 {
		return w.names("client", client)
	}
	return true
}

// parseNote splits text that World.note has logged into the event's name and its numbers.
func parseNote(text string) (name string, args []uint64) {
	bracket := strings.LastIndex(text, " [")
	if bracket <= 0 {
		return text, nil
	}

	for field := range strings.FieldsSeq(strings.Trim(text[bracket:], " []")) {
		var number uint64
		if _, err := fmt.Sscan(field, &number); err == nil {
			args = append(args, number)
		}
	}
	return text[:bracket], args
}

// names reports whether the failure's message has the word followed by the number. The spaces keep
// "client 1" from matching "client 12".
func (w *World) names(what string, number uint64) bool {
	return strings.Contains(w.err.Error()+" ", fmt.Sprintf("%s %d ", what, number))
}
