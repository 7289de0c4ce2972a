package repository

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// cleanUpTimeout limits the deletion of a rehearsal's objects.
const cleanUpTimeout = 10 * time.Second

// Rehearse shows that a location can hold backups, by using it as a job does: it creates a
// repository, saves a small backup, prunes, locks if lock is not nil, and verifies. Whatever
// requests that code makes, now or in future, are thus tried out.
//
// The repository is one of its own, which other users of the location ignore, and which Rehearse
// deletes again.
func Rehearse(ctx context.Context, location bucket.Bucket, key []byte, lock bucket.LockFunc, until time.Time) error {
	stage := &stage{Bucket: location, prefix: ProbeName(rand.Text()) + ".", written: map[string]bool{}}
	err := rehearse(ctx, stage, key, lock, until)

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	cleanErr := stage.clear(ctx)
	if err != nil {
		return err
	}
	return cleanErr
}

func rehearse(ctx context.Context, stage *stage, key []byte, lock bucket.LockFunc, until time.Time) error {
	repo, err := OpenAs(ctx, stage, key, Owner{ID: "rehearsal"})
	if errors.Is(err, ErrNone) {
		return fmt.Errorf("%s does not list the objects that it was just given: use other storage", stage)
	}
	if err != nil {
		return err
	}
	session, err := repo.Claim(ctx)
	if err != nil {
		return err
	}

	backup := Backup{Name: "rehearsal", ID: "rehearsal", Time: time.Now()}
	if _, err := session.Save(ctx, backup, new(Source), []Export{{Path: "/", Send: sendSample}}); err != nil {
		return err
	}
	if err := session.Prune(ctx, func(Backup) bool { return true }); err != nil {
		return err
	}
	if lock != nil {
		onStage := func(ctx context.Context, name string, until time.Time) error {
			return lock(ctx, stage.prefix+name, until)
		}
		if err := session.Lock(ctx, until, onStage); err != nil {
			return err
		}
	}

	checked, err := repo.Verify(ctx, "" /* name */, func(*Backup, uint64) {}, func(*Backup, Loss) {})
	if err == nil && len(checked.Damage) > 0 {
		return fmt.Errorf("%s does not return what it was given (%s): use other storage",
			stage, DescribeDamage(checked.Damage[0]))
	}
	return err
}

// sendSample is Export.Send for an export with one small file.
func sendSample(_ string, _ []byte, yield func([]snapdiff.Change, []byte) error) error {
	const file = schema.RootID + 1
	data := []byte(rand.Text())
	return yield([]snapdiff.Change{
		{Kind: snapdiff.ChangeInode, ID: schema.RootID, Attr: snapdiff.FileAttr{Type: schema.TypeDir}},
		{Kind: snapdiff.ChangeInode, ID: file, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: uint64(len(data))}},
		{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "sample", Child: file},
		{Kind: snapdiff.ChangeData, ID: file, Data: data},
	}, nil /* cursor */)
}

// TryLargest stores and deletes an object as large as a pack, which a proxy may refuse. That is
// known early, so a transfer that is still going after the timeout counts as a success.
func TryLargest(ctx context.Context, location bucket.Bucket, timeout time.Duration) error {
	name := ProbeName(rand.Text())
	data := make([]byte, defaultLimits.packBytes+defaultLimits.frameBytes+frameOverhead)

	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := location.Put(limited, name, data); err != nil && limited.Err() == nil {
		return fmt.Errorf("%w: the server and any proxy must accept objects of %d MiB", err, len(data)>>20+1)
	}
	return location.Delete(ctx, name)
}

// stage is the part of a bucket whose names have a prefix.
type stage struct {
	bucket.Bucket
	prefix string

	mu sync.Mutex
	// written has the names that were passed to Put, and says whether they may still exist.
	written map[string]bool
}

func (s *stage) note(name string, exists bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written[name] = exists
}

func (s *stage) Put(ctx context.Context, name string, data []byte) error {
	s.note(name, true)
	return s.Bucket.Put(ctx, s.prefix+name, data)
}

func (s *stage) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	return s.Bucket.Get(ctx, s.prefix+name, off, length)
}

func (s *stage) List(ctx context.Context, dir string) (own []string, _ error) {
	if dir != "" {
		return s.Bucket.List(ctx, s.prefix+dir)
	}

	all, err := s.Bucket.List(ctx, "")
	for _, name := range all {
		if rest, ok := strings.CutPrefix(name, s.prefix); ok {
			own = append(own, rest)
		}
	}
	return own, err
}

func (s *stage) Delete(ctx context.Context, name string) error {
	err := s.Bucket.Delete(ctx, s.prefix+name)
	s.note(name, err != nil)
	return err
}

// clear deletes all objects, once nothing else uses the stage.
func (s *stage) clear(ctx context.Context) error {
	dirs := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(s.written)) {
		if dir, _, nested := strings.Cut(name, "/"); nested {
			dirs[dir] = true
		}
		if !s.written[name] {
			continue
		}
		if err := s.Delete(ctx, name); err != nil {
			return err
		}
	}

	for dir := range dirs {
		// Only some storage has directories, and no job ever deletes one.
		_ = s.Bucket.Delete(ctx, s.prefix+dir+"/")
	}
	return nil
}
