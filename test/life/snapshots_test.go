package life

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
)

var snapshotActions = []action{
	{name: "take a snapshot", weight: 4, do: takeSnapshot},
	{name: "lock a snapshot", weight: 1, do: lockSnapshot},
	{name: "delete a snapshot", weight: 2, do: deleteSnapshot},
	{name: "clone a snapshot", weight: 2, do: cloneSnapshot},
	{name: "roll back", weight: 2, do: rollBack},
	{name: "restore a file", weight: 1, do: restoreFile},
	{name: "restore a directory", weight: 2, do: restoreDirectory},
	{name: "cancel a restore", weight: 1, do: cancelRestore},
	{name: "change a schedule", weight: 6, do: changeSchedule},
	{name: "list the snapshots", weight: 5, do: listSnapshots},
}

const day = 24 * time.Hour

func takeSnapshot(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	e := t.someExport(v)
	taken := &snapshot{name: t.newName("s"), files: withoutHandles(e.files)}
	if t.onVolume(v, "snapshot", "create", v.name, e.path, taken.name).ok {
		e.snapshots = append(e.snapshots, taken)
	}
}

// someSnapshot claims a volume and returns one of its snapshots for which suits is true, or nils.
func (t *turn) someSnapshot(own bool, suits func(*volume, *export, *snapshot) bool) (*volume, *export, *snapshot) {
	type candidate struct {
		export   *export
		snapshot *snapshot
	}
	candidatesOf := func(v *volume) (all []candidate) {
		for _, e := range v.exports {
			for _, s := range e.snapshots {
				if !e.retired && suits(v, e, s) {
					all = append(all, candidate{e, s})
				}
			}
		}
		return all
	}

	v := t.takeVolume(own, func(v *volume) bool { return len(candidatesOf(v)) > 0 })
	if v == nil {
		return nil, nil, nil
	}
	chosen := pick(t.rng, candidatesOf(v))
	return v, chosen.export, chosen.snapshot
}

func anySnapshot(*volume, *export, *snapshot) bool { return true }

// isLocked reports whether a snapshot's lock lasts, even by the clocks that are furthest ahead.
func (s *snapshot) isLocked() bool { return time.Until(s.lockedUntil) > 2*maxSkew }

// hasLock reports whether an export has a snapshot that is certainly locked.
func (e *export) hasLock() bool { return slices.ContainsFunc(e.snapshots, (*snapshot).isLocked) }

func lockSnapshot(t *turn) {
	v, e, s := t.someSnapshot(true /* own */, anySnapshot)
	if v == nil {
		return
	}

	until := time.Now().Add(20 * day)
	if t.onVolume(v, "snapshot", "lock", v.name, e.path, s.name, "--until", "20d").ok {
		s.lockedUntil = until
	}
}

func deleteSnapshot(t *turn) {
	v, e, s := t.someSnapshot(true /* own */, func(_ *volume, _ *export, s *snapshot) bool {
		return !t.calm || !s.isLocked()
	})
	if v == nil {
		return
	}

	result := t.onVolume(v, "snapshot", "delete", v.name, e.path, s.name, "--yes="+s.name)
	switch {
	case !s.isLocked():
		e.snapshots = slices.DeleteFunc(slices.Clone(e.snapshots), func(other *snapshot) bool { return other == s })
	case result.ok:
		t.fail(ruleRetention, "the locked snapshot %s of %s was deleted", s.name, v.name)
	}
}

func cloneSnapshot(t *turn) {
	v, e, s := t.someSnapshot(false /* own */, func(v *volume, _ *export, _ *snapshot) bool {
		return len(v.exports) < maxExports
	})
	if v != nil {
		t.clone(v, e, s)
	}
}

// clone makes a new export from a snapshot.
func (t *turn) clone(v *volume, e *export, s *snapshot) {
	guest := pick(t.rng, guestAccess)
	path := t.newName("/e")
	args := append([]string{"snapshot", "clone", v.name, e.path, s.name, path}, clientFlags(guest)...)
	if clone := t.addToModel(v, path, guest, t.onVolume(v, args...)); clone != nil {
		clone.files = withoutHandles(s.files)
	}
}

func rollBack(t *turn) {
	v, e, s := t.someSnapshot(true /* own */, func(v *volume, e *export, _ *snapshot) bool { return e != v.data() })
	if v == nil {
		return
	}

	e.files = withoutHandles(s.files)
	if !t.onVolume(v, "snapshot", "rollback", v.name, e.path, s.name, "--yes="+s.name).ok {
		e.retired = true // it may happen at any time
	}
}

func restoreFile(t *turn) {
	v, e, s := t.someSnapshot(false /* own */, func(_ *volume, _ *export, s *snapshot) bool { return len(s.files) > 0 })
	if v == nil {
		return
	}

	original := pick(t.rng, s.files)
	result := t.onVolume(v, "export", "file", "restore", v.name, path.Join(e.path, filesDir, original.name),
		"--snapshot", s.name, "--beside", "-o", "json")
	if !result.ok {
		return
	}

	var restored api.RestoredFile
	t.decode(result, &restored)
	err := t.asAuditor(v.address, e.path, clientTimeout, func(s session) error {
		dir, err := s.lookup(filesDir)
		if err != nil {
			return err
		}
		return s.verifyFile(dir, path.Base(restored.Path), original)
	})
	if isLoss(err) {
		t.fail(ruleRetention, "the restored file %s of %s: %v", restored.Path, v.name, err)
	}
}

// restoreDirectory returns the files of an export to a snapshot, in place.
func restoreDirectory(t *turn) {
	v, e, s := t.someSnapshot(true /* own */, func(v *volume, e *export, s *snapshot) bool {
		return e != v.data() && len(s.files) > 0
	})
	if v == nil {
		return
	}

	e.files = withoutHandles(s.files)
	dir := path.Join(e.path, filesDir)
	if !t.onVolume(v, "export", "file", "restore", v.name, dir, "--snapshot", s.name, "--replace").ok {
		e.retired = true // it may go on, or have stopped halfway
	}
}

// cancelRestore cancels the newest restore, which a command that has failed may have left running.
func cancelRestore(t *turn) {
	v := t.ownVolume()
	if v == nil {
		return
	}

	var ended api.Restore
	cancel := func(ctx context.Context, c *client.Client) error {
		all, err := c.Restores(ctx, v.name)
		if err == nil && len(all) > 0 {
			ended, err = c.CancelRestore(ctx, v.name, api.CancelRestoreRequest{ID: all[0].ID})
		}
		return err
	}
	result := t.request(t.someDataNode(), "cancel the newest restore of "+v.name, cancel)
	if result.ok && ended.State == api.RestoreRunning {
		t.fail(ruleRetention, "restore %s of %s is still running after it was canceled", ended.ID, v.name)
	}
}

func changeSchedule(t *turn) {
	if v := t.useVolume(); v != nil {
		t.setSchedule(v, t.someExport(v), pick(t.rng, []int{1, 1, 2, 24}))
	}
}

func (t *turn) setSchedule(v *volume, e *export, hourly int) reply {
	return e.hourly.keep.change(hourly, func() reply {
		return t.onVolume(v, "export", "set", v.name, e.path, "--snapshots", fmt.Sprint("hourly=", hourly), "--yes")
	})
}

func listSnapshots(t *turn) {
	if v := t.useVolume(); v != nil && t.claim("listing") {
		t.checkSnapshots(v, t.someExport(v), clientTimeout)
	}
}

// checkSnapshots fails if an export has lost a snapshot, or a file in one. It reports whether the
// snapshots could be listed.
func (t *turn) checkSnapshots(v *volume, e *export, timeout time.Duration) (listed bool) {
	manual := e.snapshots
	var names []string
	listed = e.hourly.check(t, "snapshot of "+v.name+":"+e.path, func() (hourly []string, _ error) {
		all, err := query(t, t.someDataNode(), func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
			return c.Snapshots(ctx, v.name, api.SnapshotOptions{Path: e.path})
		})
		for _, s := range all {
			names = append(names, s.Name)
			if strings.HasPrefix(s.Name, "hourly.") {
				hourly = append(hourly, s.Name)
			}
		}
		return hourly, err
	})
	if !listed {
		return false
	}
	t.say("# %s of %s has the snapshots %q", e.path, v.name, names)

	for _, want := range manual {
		if !slices.Contains(names, want.name) {
			t.fail(ruleRetention, "snapshot %s of %s in %s is gone", want.name, e.path, v.name)
		}

		err := t.asAuditor(v.address, e.path, timeout, func(s session) error {
			return s.verify(want.files, ".snapshot", want.name, filesDir)
		})
		if isLoss(err) {
			t.fail(ruleRetention, "in snapshot %s of %s in %s: %v", want.name, e.path, v.name, err)
		}
	}
	return true
}
