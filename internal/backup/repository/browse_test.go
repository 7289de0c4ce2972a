package repository

import (
	"fmt"
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// TestListInPages lists a directory of several blocks, whose second backup hides names of the
// first.
func TestListInPages(t *testing.T) {
	const file, names = schema.FileID(1000), 6000
	source := newHistory(9)
	source.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: file, Attr: snapdiff.FileAttr{Type: schema.TypeFile}})
	var all, want []string
	for i := range names {
		all = append(all, fmt.Sprintf("f%05d", i))
		source.do(snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: all[i], Child: file})
	}
	source.ends["a"] = len(source.changes)

	for i, name := range all {
		if i%50 == 0 {
			source.do(snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: schema.RootID, Name: name, Child: file})
		} else {
			want = append(want, name)
		}
	}
	source.ends["b"] = len(source.changes)

	ctx := t.Context()
	repo := ok(OpenAs(ctx, newMemory(), nil, testOwner))(t)
	session := ok(repo.Claim(ctx))(t)
	for _, id := range []string{"a", "b"} {
		ok(session.Save(ctx, Backup{ID: id, Name: id}, new(Source), []Export{source.export(id)}))(t)
	}

	reader := ok(repo.Read(ctx, "b"))(t)
	var got []string
	for from, more := "", true; more; more = from != "" {
		files, next, err := reader.List(ctx, Selection{Export: "/x"}, from, 700, func(string) bool { return true })
		check(t, err)
		for _, file := range files {
			got = append(got, file.Name)
		}
		from = next
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %d names, want the %d that remain, in order", len(got), len(want))
	}
}
