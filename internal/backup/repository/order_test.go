package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// scatteredFiles returns the changes by number of files that were created in directories in turn.
func scatteredFiles(dirs, files schema.FileID) *history {
	const firstDir, size = schema.RootID + 1, 150
	h := newHistory(12)
	link := func(dir, child schema.FileID) {
		h.do(snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: fmt.Sprint(child), Child: child})
	}

	firstFile := firstDir + dirs
	for dir := firstDir; dir < firstFile; dir++ {
		link(schema.RootID, dir)
	}
	for dir := firstDir; dir < firstFile; dir++ {
		h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: dir, Attr: snapdiff.FileAttr{Type: schema.TypeDir}})
		for id := dir + dirs; id < firstFile+files; id += dirs {
			link(dir, id)
		}
	}
	for id := firstFile; id < firstFile+files; id++ {
		attr := snapdiff.FileAttr{Type: schema.TypeFile, Size: size}
		h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr},
			snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: h.bytes(size)})
	}
	return h
}

// meteredBucket counts the bytes that are read, and delays each read.
type meteredBucket struct {
	*memoryBucket
	latency     time.Duration
	gets, bytes atomic.Int64
}

func (b *meteredBucket) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	time.Sleep(b.latency)
	data, err := b.memoryBucket.Get(ctx, name, off, length)
	b.gets.Add(1)
	b.bytes.Add(int64(len(data)))
	return data, err
}

// TestRestoreReadsInOrder counts the bytes that a restore reads, and the requests that it waits
// for.
func TestRestoreReadsInOrder(t *testing.T) {
	for _, c := range []struct {
		name       string
		dirs       schema.FileID
		filesFirst bool
	}{
		{"files of many directories", 20, true},
		{"a walk", 1, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			source := scatteredFiles(c.dirs, 1000)
			target := &meteredBucket{memoryBucket: newMemory(), latency: time.Second}
			session := claimSmall(t, target.memoryBucket, nil)
			session.repo.limits.memoryBytes = 1 << 20
			session.repo.limits.blockBytes = 16 << 10
			ok(session.Save(t.Context(), Backup{ID: "b0"}, new(Source), []Export{source.export(source.snapshot())}))(t)

			repo := session.repo
			repo.bucket = target
			repo.cacheBytes = 15_000
			if !c.filesFirst {
				repo.cacheBytes = 1 << 20 // the scout shares the cache of records
			}
			got := model{}
			began := time.Now()
			check(t, restore(t.Context(), repo, "", Selection{Export: "/x", FilesFirst: c.filesFirst}, got))

			if diff := cmp.Diff(source.states["b0"], got.tree()); diff != "" {
				t.Errorf("%s (-want +got):\n%s", c.name, diff)
			}
			if read := int(target.bytes.Load()); read > target.size()*3/2 {
				t.Errorf("%s: read %d bytes of %d, want each about once", c.name, read, target.size())
			}
			if waits := int64(time.Since(began) / target.latency); waits > target.gets.Load()/2 {
				t.Errorf("%s: waited for %d of %d requests, want at most half", c.name, waits, target.gets.Load())
			}
		})
	}
}

func TestFilesFirstResumesAnywhere(t *testing.T) {
	_, target := threeBackups(t, nil)
	reader := ok(ok(openSmall(t.Context(), target, nil))(t).Read(t.Context(), ""))(t)
	read := func(sel Selection) (all []string, amount snapdiff.Amount) {
		check(t, reader.Changes(t.Context(), sel, func(changes []snapdiff.Change, _ Position) error {
			for _, c := range changes {
				all = append(all, fmt.Sprint(c.Kind, c.ID, c.Name, c.Off, string(c.Data)))
				amount.Add(&c)
			}
			return nil
		}))
		return all, amount
	}

	sel := Selection{Export: "/x", FilesFirst: true}
	want, amount := read(sel)
	if measured := ok(reader.Measure(t.Context(), sel))(t); measured != amount {
		t.Errorf("Measure: got %+v, want %+v", measured, amount)
	}
	for done := range want {
		sel.After.Changes = uint64(done)
		if got, _ := read(sel); !slices.Equal(got, want[done:]) {
			t.Fatalf("after %d changes: got %d others than the remaining %d", done, len(got), len(want)-done)
		}
	}
}

func TestFullBackupWritesRecordsOnce(t *testing.T) {
	source, target := scatteredFiles(20, 400), newMemory()
	session := claimSmall(t, target, nil)
	session.repo.limits.memoryBytes = 20_000
	id := source.snapshot()
	ok(session.Save(t.Context(), Backup{Name: id, ID: id}, new(Source), []Export{source.export(id)}))(t)

	written := target.size()
	check(t, session.Prune(t.Context(), func(Backup) bool { return true }))
	if kept := target.size(); written > kept*5/4 {
		t.Errorf("wrote %d bytes to keep %d, want at most a quarter more", written, kept)
	}
	source.checkAll(t, target, nil)
}

func TestFramesEndBetweenBlocks(t *testing.T) {
	repo := ok(OpenAs(t.Context(), newMemory(), nil, testOwner))(t)
	writer := ok(repo.Claim(t.Context()))(t).newDataWriter()
	defer writer.abandon()

	for _, size := range []int{100, 600_000, 5000} {
		check(t, writer.write(t.Context(), key{}, make([]byte, size), func(extent record) error {
			if extent.off%content.BlockBytes != 0 {
				t.Errorf("an extent starts at %d, want the start of a block", extent.off)
			}
			return nil
		}))
	}
}

// TestLargeBackupIsSampled lets a backup expire in a repository that has got nearly all its data at
// once.
func TestLargeBackupIsSampled(t *testing.T) {
	source := scatteredFiles(1, 4000)
	all := len(source.changes)

	for _, tt := range []struct {
		name         string
		firstChanges int
		secondIsFull bool
	}{
		{name: "in the first backup", firstChanges: all},
		{name: "in the second", firstChanges: 1},
		{name: "in a second full one", firstChanges: 1, secondIsFull: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			written := newMemory()
			for i, changes := range []int{tt.firstChanges, all} {
				session := claimSmall(t, written, nil)
				session.repo.limits.memoryBytes = 8 << 20
				id := fmt.Sprint(i)
				source.ends[id] = changes
				export := source.export(id)
				export.HasBase = !tt.secondIsFull
				ok(session.Save(t.Context(), Backup{ID: id}, new(Source), []Export{export}))(t)
			}

			expire := func(objects *memoryBucket) (readBytes int, damage error) {
				target := &meteredBucket{memoryBucket: objects}
				session := claimSmall(t, target, nil)
				check(t, session.Prune(t.Context(), func(Backup) bool { return false }))
				return int(target.bytes.Load()), session.Damage()
			}

			data := slices.DeleteFunc(slices.Sorted(maps.Keys(written.objects)), func(name string) bool {
				hasTwin := strings.HasSuffix(name, spareSuffix) || written.objects[name+spareSuffix] != nil
				return hasTwin || !strings.HasPrefix(name, packsDir)
			})
			middleFifth := data[len(data)*2/5 : len(data)*3/5]
			if _, damage := expire(written.flipped(100, middleFifth...)); !errors.Is(damage, ErrDamaged) {
				t.Errorf("with a fifth of the data damaged: got %v, want ErrDamaged", damage)
			}

			read, damage := expire(written)
			check(t, damage)
			if sampled := read <= written.size()/4; sampled == tt.secondIsFull {
				t.Errorf("read %d bytes of %d, want a sample: %t", read, written.size(), !tt.secondIsFull)
			}
		})
	}
}
