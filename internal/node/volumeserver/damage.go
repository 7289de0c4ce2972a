package volumeserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
)

// A copy whose disk gave back bad data or none is marked. While it is, this node leads the volume
// only if no other can; a request that met the damage is answered by the node that takes over.
// Whatever could not be read is still there in the other copies, so the mark goes when the copy is
// rebuilt, or when a check has read all of it.

// damageFile is the mark in the volume's folder, with which it goes.
const damageFile = "damage.json"

// damageMark says what happened to a copy.
type damageMark struct {
	Since time.Time `json:"since"`
	What  string    `json:"what"`
	// Stopped: an entry of the log needed what could not be read, so that the copy ended there.
	Stopped bool `json:"stopped,omitempty"`
}

// damage is what this node knows of damage to its copy of a volume.
type damage struct {
	file string
	mark atomic.Pointer[damageMark]
	// found is signalled when somebody met damage.
	found chan struct{}

	// known is what watchDamage has told of the mark.
	known *damageMark
}

func newDamage(dir string) *damage {
	return &damage{file: filepath.Join(dir, damageFile), found: make(chan struct{}, 1)}
}

// marked reports whether the copy is damaged as far as anybody knows.
func (d *damage) marked() bool { return d.mark.Load() != nil }

// signal wakes who handles damage.
func (d *damage) signal() {
	select {
	case d.found <- struct{}{}:
	default:
	}
}

// load reads the mark.
func (d *damage) load() error {
	b, err := os.ReadFile(d.file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if vfs.Exhausted(err) {
		return fmt.Errorf("look for a mark of damage: %w", err)
	}
	var m damageMark
	if err == nil {
		err = json.Unmarshal(b, &m)
	}
	if err != nil {
		// That there is a mark says enough.
		m = damageMark{Since: time.Now(), What: fmt.Sprintf("its mark cannot be read: %v", err)}
	}
	d.mark.Store(&m)
	return nil
}

// save writes the mark, or deletes it.
func (d *damage) save(m *damageMark) error {
	if m == nil {
		if err := os.Remove(d.file); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("delete the mark of damage: %w", err)
		}
		return nil
	}
	b, err := json.Marshal(m)
	if err == nil {
		err = vfs.WriteFile(vfs.OS(), d.file, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write down that the copy is damaged: %w", err)
	}
	return nil
}

// errStopped is why a copy is not opened that was stopped by damage.
func (m *damageMark) errStopped() error { return &stoppedError{m} }

type stoppedError struct{ mark *damageMark }

func (e *stoppedError) Error() string {
	return fmt.Sprintf("its copy is damaged, since %s: %s", e.mark.Since.Local().Format(time.DateTime), e.mark.What)
}

// openDamage reads the mark of the copy in dir. One that was stopped is not opened again while its
// metadata cannot be read: it would stop again at the same entry.
func (s *Server) openDamage(dir string, failed error) error {
	s.damage = newDamage(dir)
	if err := s.damage.load(); err != nil {
		return err
	}
	m := s.damage.mark.Load()
	if m == nil || !m.Stopped {
		return nil
	}
	var stopped *stoppedError
	if errors.As(failed, &stopped) && stopped.mark.Since.Equal(m.Since) { // it was tried
		return m.errStopped()
	}
	s.log.Info("this copy was stopped by damage: its metadata are read now, all of them", "since", m.Since)
	st, err := diskstore.Open(filepath.Join(dir, storeDir), diskstore.Options{})
	if err == nil {
		err = errors.Join(st.Scan([]byte{0}, []byte{0xff}, func(_, _ []byte) bool { return s.ctx.Err() == nil }), st.Close())
	}
	if vfs.Exhausted(err) {
		return fmt.Errorf("read the metadata of a stopped copy: %w", err)
	}
	if err != nil {
		s.log.Error("the metadata of this copy are damaged", "err", err)
		return m.errStopped()
	}
	going := *m
	going.Stopped = false
	s.damage.mark.Store(&going)
	return s.damage.save(&going)
}

// metDamage notes that this copy could not be read (volume.Config.Damaged).
func (s *Server) metDamage(err error, stops bool) {
	d := s.damage
	m := &damageMark{Since: time.Now().UTC(), What: err.Error(), Stopped: stops}
	if !d.mark.CompareAndSwap(nil, m) && stops {
		d.mark.Store(m)
	}
	if !stops {
		d.signal()
		return
	}
	s.log.Error("THIS COPY IS DAMAGED and stops: its disk gave bad data or none. The other copies go on. Look at the disk, and make the copy anew: "+s.repairCommand()+" --wrong "+s.node.Name, "err", err)
	if err := d.save(m); err != nil {
		s.log.Error("the damage will not be known after a restart", "err", err)
	}
}

func (s *Server) repairCommand() string { return "`holdfast check " + s.name + " --repair`" }

// watchDamage reports damage until the server ends.
func (s *Server) watchDamage() {
	d := s.damage
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-d.found:
		}
		s.tellDamage()
		s.placer.wake()
	}
}

// tellDamage tells everybody, once, that this copy is damaged, or that it is no longer.
func (s *Server) tellDamage() {
	d := s.damage
	m := d.mark.Load()
	if m == d.known {
		return
	}
	told := d.known != nil
	d.known = m
	s.replica.SetReluctant(s.Reluctant())
	s.sendReport()
	switch {
	case m != nil && !told:
		s.log.Error("THIS COPY IS DAMAGED: its disk gave bad data or none. Another node leads the volume while one can. Look at the disk, and make the copy anew: "+s.repairCommand(), "err", m.What)
		s.noteEvent(fmt.Sprintf("the copy on node %s is damaged: %s: look at the disk, and make the copy anew: %s", s.node.Name, m.What, s.repairCommand()))
	case m == nil:
		s.log.Info("all of this copy can be read: it counts as whole again")
		s.noteEvent(fmt.Sprintf("the copy on node %s could be read, all of it, and counts as whole again", s.node.Name))
	}
	if err := d.save(m); err != nil {
		s.log.Error("what is known of damage to this copy will not be known after a restart", "err", err)
	}
}

// noteEvent writes an event about this copy, in the background.
func (s *Server) noteEvent(text string) {
	s.host.Note(cluster.Event{Kind: cluster.EventMember, Volume: s.name, Node: s.node.Name, Text: text})
}

// escape waits until this node has tried to transfer leadership to an undamaged copy, for a request
// that met the damage err. It reports whether the request is to be tried again; if not, there is no
// such copy, and the client gets the error.
func (s *Server) escape(err error) bool {
	s.metDamage(err, false)
	return !s.placer.stranded(s.ctx)
}

// couldRead notes that all of this copy was read since began, so that what could not be read
// earlier can.
func (s *Server) couldRead(began time.Time) {
	if m := s.damage.mark.Load(); m != nil && m.Since.Before(began) && s.damage.mark.CompareAndSwap(m, nil) {
		s.damage.signal()
	}
}
