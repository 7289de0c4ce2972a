package repository

import (
	"fmt"
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// TestNestedLargeDirectories walks with memory for only one directory, which must not change the
// order. The top directory has two pages, with a subdirectory in each.
func TestNestedLargeDirectories(t *testing.T) {
	const file, width, depth = schema.FileID(1000), 100, 10
	source := newHistory(9)
	last := schema.RootID
	create := func(id schema.FileID, typ schema.FileType) {
		source.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: typ}})
	}
	link := func(dir schema.FileID, name string, child schema.FileID) {
		source.do(snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: child})
	}
	fill := func(dir schema.FileID, count int) {
		for i := range count {
			link(dir, fmt.Sprint("f", i), file)
		}
	}

	create(file, schema.TypeFile)
	fill(schema.RootID, entriesAtOnce+width)
	for _, name := range []string{"a", "z"} {
		parent := schema.RootID
		for range depth {
			last++
			create(last, schema.TypeDir)
			link(parent, name, last)
			fill(last, width)
			parent = last
		}
	}
	source.ends["b"] = len(source.changes)

	ctx := t.Context()
	repo := ok(OpenAs(ctx, newMemory(), nil, testOwner))(t)
	session := ok(repo.Claim(ctx))(t)
	ok(session.Save(ctx, Backup{ID: "b"}, new(Source), []Export{source.export("b")}))(t)

	walk := func() (order []string, mostPages int) {
		w, top, err := ok(repo.Read(ctx, ""))(t).find(ctx, Selection{Export: "/x"})
		check(t, err)
		w.yield = func(changes []snapdiff.Change, _ Position) error {
			for _, c := range changes {
				order = append(order, fmt.Sprint(c.ID, "/", c.Name))
			}
			return nil
		}

		check(t, w.sendFile(ctx, top, 0, ""))
		for len(w.dirs) > 0 {
			check(t, w.step(ctx))
			pages := 0
			for _, d := range w.dirs {
				pages += min(len(d.entries), 1)
			}
			mostPages = max(mostPages, pages)
		}
		check(t, w.flush())
		return order, mostPages
	}

	want, _ := walk()
	repo.limits.memoryBytes = width * entryBytes
	got, pages := walk()
	if !slices.Equal(got, want) {
		t.Errorf("the order differs; there are %d changes, want %d", len(got), len(want))
	}
	if pages != 1 {
		t.Errorf("the entries of %d directories were in memory at once, want 1", pages)
	}
}
