package life

import (
	"bytes"
	"slices"
	"time"

	"holdfast/internal/wire/nfsclient"
)

// The model records only what the administrator and the clients were told. It uses no code of the
// product.

// A setting is the model of one value of the configuration. A command that fails may still take
// effect, and one that warns may not have yet, so the model has sets of values.
type setting[T comparable] struct {
	// configured lists the values that the cluster's configuration may have.
	configured []T
	// inForce lists the values that clients may experience. It includes configured.
	inForce []T

	// changes counts the commands that have begun, and running those that have not ended.
	changes, running int
	// doubtUntil is when the last command that has failed can no longer take effect.
	doubtUntil time.Time
	windows    []*window[T]
}

// doubtTime is how long a command may be on its way after the administrator has given up on it.
const doubtTime = time.Minute

func newSetting[T comparable](value T) *setting[T] {
	return &setting[T]{configured: []T{value}, inForce: []T{value}}
}

// change runs a command that sets the value.
func (s *setting[T]) change(value T, command func() reply) reply {
	overlapped := s.running > 0 || time.Now().Before(s.doubtUntil)
	s.changes++
	s.running++
	changesBefore := s.changes

	s.configured = append(s.configured, value)
	s.inForce = append(s.inForce, value)
	for _, open := range s.windows {
		open.values = append(open.values, value)
	}

	result := command()
	s.running--

	switch {
	case !result.ok:
		s.doubtUntil = time.Now().Add(doubtTime)
	case overlapped || s.changes != changesBefore:
		// Either command may have been the last.
	case result.warned:
		s.configured = []T{value}
	default:
		s.configured = []T{value}
		s.inForce = []T{value}
	}
	return result
}

// settle records that the status has said OK, so that only the configured values can be in force.
func (s *setting[T]) settle() { s.inForce = slices.Clone(s.configured) }

// A window collects the values that a setting may have had in force during some time.
type window[T comparable] struct {
	setting *setting[T]
	values  []T
}

// watch opens a window.
func (s *setting[T]) watch() *window[T] {
	opened := &window[T]{setting: s, values: slices.Clone(s.inForce)}
	s.windows = append(s.windows, opened)
	return opened
}

// close closes a window, and returns its values.
func (w *window[T]) close() []T {
	w.setting.windows = slices.DeleteFunc(w.setting.windows, func(open *window[T]) bool { return open == w })
	return w.values
}

// A volume is the model of a volume that certainly exists.
type volume struct {
	name, address string
	// exports starts with /data, which is never removed or rolled back.
	exports []*export
	size    *setting[uint64]
	job     *backupJob // nil if it has none
	holder  *holder    // nil unless a client holds a lock
	table   *table     // nil until a database has created it

	// triedJob means that a command has tried to add a backup job.
	triedJob bool
	// recoverable means that a scenario has destroyed most of its copies.
	recoverable bool

	// users counts the running steps that use the volume, and owned is set if one has it for
	// itself.
	users int
	owned bool
}

func (v *volume) data() *export { return v.exports[0] }

// An export is the model of an export that has been acknowledged.
type export struct {
	path  string
	guest *setting[access]
	// pending means that it was added with a warning, and may not be in effect yet.
	pending bool
	// retired means that a command may have removed it or changed its files. Only the guest's
	// access is still checked.
	retired bool

	// files lists the acknowledged files, oldest first. They are never changed or removed.
	files     []*file
	snapshots []*snapshot
	hourly    *retention
}

// A file is a file whose write was acknowledged.
type file struct {
	name string
	size int
	// handle is empty if the administrator has done something that makes handles stale.
	handle nfsclient.Handle
}

// content returns what the file holds.
func (f *file) content() []byte { return bytes.Repeat([]byte(f.name+"\n"), f.size)[:f.size] }

// withoutHandles returns the model of copies of files.
func withoutHandles(files []*file) []*file {
	var copies []*file
	for _, original := range files {
		copies = append(copies, &file{name: original.name, size: original.size})
	}
	return copies
}

// A snapshot is one that the administrator has taken.
type snapshot struct {
	name string
	// files lists what was acknowledged before it was taken.
	files       []*file
	lockedUntil time.Time
}

// A retention is the model of a series of which the newest are kept, such as a job's backups.
type retention struct {
	keep *setting[int]
	// known lists the series as it was last seen, oldest first.
	known []string
	// since holds the values of keep since then.
	since *window[int]
}

func newRetention(keep int) *retention {
	series := &retention{keep: newSetting(keep)}
	series.since = series.keep.watch()
	return series
}

// check lists the series, and fails if a member has disappeared that no setting lets expire. It
// reports whether list has succeeded.
func (r *retention) check(t *turn, what string, list func() ([]string, error)) bool {
	next := r.keep.watch()
	current, err := list()
	if err != nil {
		next.close()
		return false
	}

	// A value of 0 turns a schedule off, which deletes nothing.
	counts := slices.DeleteFunc(r.since.close(), func(count int) bool { return count == 0 })
	for i, name := range r.known {
		if slices.Contains(current, name) {
			continue
		}

		newer := slices.DeleteFunc(slices.Clone(current), func(other string) bool {
			return slices.Contains(r.known[:i], other)
		})
		if len(counts) == 0 || len(newer) < slices.Min(counts) {
			t.fail(ruleRetention, "%s %s is gone, although the settings keep %v and only these are newer: %q",
				what, name, counts, newer)
		}
	}

	r.known = current
	r.since = next
	return true
}

// useVolume returns a volume that the step shares with the other one, or nil.
func (t *turn) useVolume() *volume {
	return t.takeVolume(false /* own */, func(*volume) bool { return true })
}

// ownVolume returns a volume that the step has for itself, or nil.
func (t *turn) ownVolume() *volume {
	return t.takeVolume(true /* own */, func(*volume) bool { return true })
}

// takeVolume claims a random one of the volumes that are available and suitable, or returns nil.
func (t *turn) takeVolume(own bool, suits func(*volume) bool) *volume {
	available := slices.DeleteFunc(slices.Clone(t.volumes), func(v *volume) bool {
		return v.owned || (own && v.users > 0) || !suits(v)
	})
	if len(available) == 0 {
		return nil
	}

	chosen := pick(t.rng, available)
	chosen.users++
	chosen.owned = own
	t.releases = append(t.releases, func() {
		chosen.users--
		chosen.owned = false
	})
	return chosen
}

// someExport returns one of a volume's exports that is in effect. There always is one.
func (t *turn) someExport(v *volume) *export {
	inEffect := slices.DeleteFunc(slices.Clone(v.exports), func(e *export) bool { return e.retired || e.pending })
	return pick(t.rng, inEffect)
}

// onVolume runs a command that names a volume.
func (t *turn) onVolume(v *volume, args ...string) reply {
	result := t.holdfast(args...)
	t.mustKnow(result, "volume", v.name)
	return result
}
