package repository

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

func lossText(l Loss) string { return fmt.Sprint(l.Kind, " ", l.Path, " ", l.Off, l.Len) }

// verifyAll verifies every backup, and also returns the losses of each by its name.
func verifyAll(t *testing.T, b bucket.Bucket, key []byte) (Verification, map[string][]string) {
	t.Helper()
	lost := map[string][]string{}
	noteLoss := func(backup *Backup, loss Loss) {
		lost[backup.Name] = append(lost[backup.Name], lossText(loss))
	}

	repo := ok(Open(t.Context(), b, key))(t)
	result := ok(repo.Verify(t.Context(), "", func(*Backup, uint64) {}, noteLoss))(t)
	return result, lost
}

// threeBackups returns a bucket with the backups b0, b1 and b2, and their history.
func threeBackups(t *testing.T, key []byte) (*history, *memoryBucket) {
	h, b := newHistory(10), newMemory()
	for _, steps := range []int{120, 10, 10} {
		h.churn(steps)
		check(t, h.save(t.Context(), b, key, h.snapshot(), 3))
	}
	return h, b
}

// flipped returns a copy of the bucket with a wrong bit in each of the named objects.
func (m *memoryBucket) flipped(at int, names ...string) *memoryBucket {
	b := newMemory()
	maps.Copy(b.objects, m.objects)
	for _, name := range names {
		if object := bytes.Clone(b.objects[name]); len(object) > 0 {
			object[at%len(object)] ^= 1
			b.objects[name] = object
		}
	}
	return b
}

// TestEveryObjectDamaged damages each object, alone and with its spare copy. Verify must notice,
// and predict the losses. A restore must return every path that it does not list.
func TestEveryObjectDamaged(t *testing.T) {
	h, intact := threeBackups(t, testKey)
	for _, name := range slices.Sorted(maps.Keys(intact.objects)) {
		spare := strings.TrimSuffix(name, "-a") + spareSuffix
		hasSpare := intact.objects[spare] != nil
		for _, names := range [][]string{{name}, {name, spare}} {
			if len(intact.objects[name]) == 0 {
				continue
			}
			bothCopies := len(names) == 2
			if bothCopies && (!hasSpare || name == formatObject) {
				continue
			}

			b := intact.flipped(h.rand.Int(), names...)
			v, predicted := verifyAll(t, b, testKey)
			if len(v.Damage) == 0 || len(v.Backups) != 3 {
				t.Fatalf("%s: Verify: got %+v, want damage and 3 backups", names, v)
			}
			dispensable := strings.HasSuffix(name, spareSuffix) || strings.HasPrefix(name, catalogsDir)
			spareIntact := hasSpare && !bothCopies
			if (dispensable || spareIntact) && len(predicted) > 0 {
				t.Fatalf("%s: Verify: got the losses %v, want none", names, predicted)
			}

			r := ok(Open(t.Context(), b, testKey))(t)
			for id, state := range h.states {
				m := model{}
				want := maps.Clone(state)
				var lost []Loss
				var listed []string
				noteLoss := func(l Loss) {
					lost = append(lost, l)
					listed = append(listed, lossText(l))
				}
				err := restore(t.Context(), r, id, Selection{Export: "/x", OnLoss: noteLoss, FilesFirst: id != "b1"}, m)
				if len(m) == 0 && bothCopies && len(predicted[id]) == 1 {
					continue // the top directory is lost
				}
				check(t, err)

				got := m.tree()
				for _, l := range lost {
					affected := func(p, _ string) bool { return strings.HasPrefix("/x"+p+"/", l.Path+"/") }
					maps.DeleteFunc(got, affected)
					maps.DeleteFunc(want, affected)
				}
				if diff := cmp.Diff(want, got) + cmp.Diff(predicted[id], listed); diff != "" {
					t.Fatalf("%s, backup %s (-want +got):\n%s", names, id, diff)
				}
			}
		}
	}
}

func TestFormatIsRepaired(t *testing.T) {
	intact := newMemory()
	ok(OpenAs(t.Context(), intact, testKey, testOwner))(t)
	for at := range intact.objects[formatObject] {
		b := intact.flipped(at, formatObject)
		ok(OpenAs(t.Context(), b, testKey, testOwner))(t)
		if !cmp.Equal(b.objects, intact.objects) {
			t.Fatalf("after damage at byte %d: got the format %s, want %s and no other change",
				at, b.objects[formatObject], intact.objects[formatObject])
		}
	}
}

// TestResumesPastDamage lists the losses from before an interruption, or refuses to continue.
func TestResumesPastDamage(t *testing.T) {
	t.Run("walk", func(t *testing.T) { testResumesPastDamage(t, false /* filesFirst */) })
	t.Run("files first", func(t *testing.T) { testResumesPastDamage(t, true /* filesFirst */) })
}

func testResumesPastDamage(t *testing.T, filesFirst bool) {
	h, intact := newHistory(11), newMemory()
	h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: 2, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: 9000}},
		snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "f", Child: 2},
		snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: h.bytes(9000)})
	check(t, h.save(t.Context(), intact, nil, h.snapshot(), 1))
	packs := ok(intact.List(t.Context(), packsDir))(t)
	b := intact.flipped(100, packsDir+"/"+packs[0])

	var lost []string
	sel := Selection{Export: "/x", FilesFirst: filesFirst, OnLoss: func(l Loss) { lost = append(lost, lossText(l)) }}
	read := func(b *memoryBucket, meanwhile func()) error {
		repo := ok(Open(t.Context(), b, nil))(t)
		reader := ok(repo.Read(t.Context(), ""))(t)
		meanwhile()
		return reader.Changes(t.Context(), sel, func(_ []snapdiff.Change, done Position) error {
			sel.After = done
			return nil
		})
	}

	check(t, errors.Join(read(b, func() {}), read(b, func() {})))
	if want := []string{"data /x/f 0 700", "data /x/f 0 700"}; !slices.Equal(lost, want) {
		t.Errorf("the losses of both attempts: got %q, want %q", lost, want)
	}

	if err := read(intact, func() {}); !errors.Is(err, ErrDamageChanged) {
		t.Errorf("resuming after a repair: got %v, want ErrDamageChanged", err)
	}
	if err := read(b, func() { clear(b.objects) }); err == nil || errors.Is(err, ErrDamaged) {
		t.Errorf("reading from an unmounted disk: got %v, want an error other than ErrDamaged", err)
	}
}

// TestNoExpiryForUnreadBackup damages a new backup before the older ones expire.
func TestNoExpiryForUnreadBackup(t *testing.T) {
	h, b := threeBackups(t, nil)
	before := ok(b.List(t.Context(), packsDir))(t)
	h.churn(30)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 4))

	packs := ok(b.List(t.Context(), packsDir))(t)
	b = b.flipped(100, packsDir+"/"+packs[len(before)])
	if err := h.save(t.Context(), b, nil, "b3", 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("pruning with a damaged new pack: got %v, want ErrDamaged", err)
	}
	check(t, restore(t.Context(), ok(Open(t.Context(), b, nil))(t), "b2", Selection{Export: "/x"}, model{}))
}

func TestCatalogIsRebuilt(t *testing.T) {
	h, b := threeBackups(t, testKey)
	maps.DeleteFunc(b.objects, func(name string, _ []byte) bool { return strings.HasPrefix(name, catalogsDir) })
	first := manifestsDir + "/" + ok(b.List(t.Context(), manifestsDir))(t)[0]

	h.churn(5)
	id := h.snapshot()
	if err := h.save(t.Context(), b.flipped(9, first, first+spareSuffix), testKey, id, 4); !errors.Is(err, ErrDamaged) {
		t.Errorf("a backup without the catalog and with a damaged manifest: got %v, want ErrDamaged", err)
	}

	check(t, h.save(t.Context(), b, testKey, id, 4))
	if n := h.checkAll(t, b, testKey); n != 4 {
		t.Errorf("got %d backups, want 4", n)
	}
}

func TestTakeOver(t *testing.T) {
	h, b := threeBackups(t, testKey)
	running := claimSmall(t, b, testKey)

	check(t, ok(Open(t.Context(), b, testKey))(t).TakeOver(t.Context(), Owner{ID: "2"}))
	if err := running.Prune(t.Context(), func(Backup) bool { return false }); !errors.Is(err, ErrSuperseded) {
		t.Errorf("Prune in the former owner's session: got %v, want ErrSuperseded", err)
	}
	if _, err := openSmall(t.Context(), b, testKey); !errors.Is(err, ErrForeign) {
		t.Errorf("opening as the former owner: got %v, want ErrForeign", err)
	}

	check(t, ok(Open(t.Context(), b, testKey))(t).TakeOver(t.Context(), testOwner))
	if n := h.checkAll(t, b, testKey); n != 3 {
		t.Errorf("%d backups are left, want 3", n)
	}
}
