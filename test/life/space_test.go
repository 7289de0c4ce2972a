package life

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/wire/nfsclient"
)

var spaceActions = []action{
	{name: "update the table", weight: 5, do: updateTable},
	{name: "reach a limit", weight: 2, do: reachLimit},
}

// A table is a database's file in /data, whose pages are overwritten in place.
type table struct {
	name string
	// pages holds, for each page, the bytes that it may be filled with. An update that got no
	// answer may arrive at any time.
	pages [tablePages]struct {
		last    byte
		inDoubt []byte
	}
}

const (
	tablePages = 160
	pageBytes  = 8 << 10
	// smallSize is a size that a volume with a table has exceeded.
	smallSize = 1 << 20
	// ampleSize is one that no story reaches.
	ampleSize = 2 << 30
)

// volumeWithTable returns a volume that has a table and that the step has for itself, or nil.
func (t *turn) volumeWithTable() *volume {
	// Overwrites can fail until an upgrade from release 1.1 is final.
	v := t.ownVolume()
	if v == nil || t.layout.version != 0 {
		return nil
	}
	if v.table != nil {
		return v
	}

	// A creation that got no answer could truncate the next one, so each has a name of its own.
	name := t.newName("table")
	t.say("# a database creates %s in %s", name, v.name)
	err := t.asAuditor(v.address, v.data().path, clientTimeout, func(s session) error {
		file, err := s.Open(s.ctx, s.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			return err
		}
		return file.Write(s.ctx, make([]byte, tablePages*pageBytes), 0)
	})
	if err != nil {
		return nil
	}
	v.table = &table{name: name}
	return v
}

func updateTable(t *turn) {
	if v := t.volumeWithTable(); v != nil {
		t.update(v)
	}
}

// update overwrites some pages of a volume's table. That may have to wait, but must never fail.
func (t *turn) update(v *volume) {
	first := t.rng.IntN(tablePages)
	count := min(1+t.rng.IntN(8), tablePages-first)
	value := byte(1 + t.rng.IntN(255))
	t.say("# the database overwrites %d pages of %s in %s", count, v.table.name, v.name)

	err := t.asAuditor(v.address, v.data().path, clientTimeout, func(s session) error {
		file, err := s.Open(s.ctx, s.Root(), v.table.name, nfsclient.OpenOptions{Write: true})
		if err != nil {
			return err
		}
		return file.Write(s.ctx, bytes.Repeat([]byte{value}, count*pageBytes), uint64(first*pageBytes))
	})
	if isLoss(err) {
		t.fail(ruleData, "the database cannot overwrite its table in %s: %v", v.name, err)
	}

	for i := range count {
		page := &v.table.pages[first+i]
		if err == nil {
			page.last = value
		} else {
			page.inDoubt = append(page.inDoubt, value)
		}
	}
}

// checkTable fails if a volume's table, if it has one, lacks an update.
func (t *turn) checkTable(v *volume, timeout time.Duration) {
	if v.table == nil {
		return
	}

	content := make([]byte, tablePages*pageBytes)
	err := t.asAuditor(v.address, v.data().path, timeout, func(s session) error {
		file, err := s.Open(s.ctx, s.Root(), v.table.name, nfsclient.OpenOptions{Read: true})
		if err != nil {
			return err
		}
		_, _, err = file.Read(s.ctx, content, 0)
		return err
	})
	if err != nil {
		t.fail(ruleData, "the database cannot read its table in %s: %v", v.name, err)
	}

	for i, page := range v.table.pages {
		got := content[i*pageBytes:][:pageBytes]
		whole := bytes.Count(got, got[:1]) == pageBytes
		if !whole || (got[0] != page.last && !slices.Contains(page.inDoubt, got[0])) {
			t.fail(ruleData, "page %d of the table in %s begins with %d, want all %d", i, v.name, got[0], page.last)
		}
	}
}

// reachLimit updates a table that a snapshot or a clone shares, in a volume that is over its size.
func reachLimit(t *turn) {
	v := t.volumeWithTable()
	if v == nil {
		return
	}

	data := v.data()
	taken := &snapshot{name: t.newName("s"), files: withoutHandles(data.files)}
	if t.onVolume(v, "snapshot", "create", v.name, data.path, taken.name).ok {
		data.snapshots = append(data.snapshots, taken)
		if len(v.exports) < maxExports && t.oneIn(2) {
			t.clone(v, data, taken)
		}
	}

	t.resize(v, smallSize)
	for range 3 {
		t.update(v)
	}
	t.resize(v, ampleSize)
}

// resize changes a volume's size to a number of bytes.
func (t *turn) resize(v *volume, size uint64) {
	v.size.change(size, func() reply {
		return t.onVolume(v, "volume", "set", v.name, "--size", fmt.Sprint(size>>20, "MiB"))
	})
}
