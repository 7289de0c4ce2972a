package repository

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/snapdiff"
)

var (
	secondKey = bytes.Repeat([]byte("2"), minKeyBytes)
	thirdKey  = bytes.Repeat([]byte("3"), minKeyBytes)
)

func offer(ctx context.Context, target bucket.Bucket, oldKey, newKey []byte) error {
	repo, err := Open(ctx, target, oldKey)
	if err != nil {
		return err
	}
	return repo.OfferKey(ctx, newKey, clusterversion.Newest)
}

func changeKey(t *testing.T, target bucket.Bucket, oldKey, newKey []byte) {
	t.Helper()
	check(t, offer(t.Context(), target, oldKey, newKey))
	claimSmall(t, target, newKey)
}

// addBackup changes some files and saves them. No backup expires.
func (h *history) addBackup(t *testing.T, target bucket.Bucket, key []byte) {
	t.Helper()
	h.churn(30)
	check(t, h.save(t.Context(), target, key, h.snapshot(), len(h.ends)+1))
}

func (m *memoryBucket) clone() *memoryBucket {
	copied := newMemory()
	copied.objects = maps.Clone(m.objects)
	return copied
}

func wantWrongKey(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, ErrWrongKey) {
		t.Errorf("%s: got %v, want %v", what, err, ErrWrongKey)
	}
}

// TestOldKeyOpensNothingNew gives a thief all data keys from before each change.
func TestOldKeyOpensNothingNew(t *testing.T) {
	ctx := t.Context()
	source := newHistory(1)
	target := newMemory()
	source.addBackup(t, target, testKey)

	oldKey := testKey
	for _, newKey := range [][]byte{secondKey, thirdKey} {
		thief := ok(Open(ctx, target, oldKey))(t)
		before := target.clone()
		changeKey(t, target, oldKey, newKey)
		source.addBackup(t, target, newKey)

		for name, content := range target.objects {
			if strings.HasPrefix(name, formatObject) || strings.HasPrefix(name, sessionsDir) {
				continue
			}
			_, err := thief.openFrame(content, name, 0)
			if isOld := before.objects[name] != nil; isOld != (err == nil) {
				t.Errorf("%s with the old keys: got %v, want success = %t", name, err, isOld)
			}
		}
		oldKey = newKey
	}

	if source.sent != len(source.changes) {
		t.Errorf("%d changes were sent, want each of the %d once", source.sent, len(source.changes))
	}
	if count := source.checkAll(t, target, thirdKey); count != 3 {
		t.Errorf("got %d backups, want 3", count)
	}

	// Another owner keeps all keys.
	check(t, ok(Open(ctx, target, thirdKey))(t).TakeOver(ctx, Owner{ID: "2"}))
	if result, _ := verifyAll(t, target, thirdKey); len(result.Damage) > 0 {
		t.Errorf("after a take-over: got the damage %v, want none", result.Damage)
	}
}

// TestInterruptedKeyChange fails each request in turn. Like a job, it goes over to the new key only
// once the offer has succeeded.
func TestInterruptedKeyChange(t *testing.T) {
	ctx := t.Context()
	for allowed, done := 0, false; !done; allowed++ {
		source := newHistory(2)
		target := newMemory()
		source.addBackup(t, target, testKey)

		requests := 0
		failing := target.with(func(string) error {
			requests++
			if requests > allowed {
				return errAway
			}
			return nil
		})

		if err := offer(ctx, failing, testKey, secondKey); err != nil {
			source.addBackup(t, target, testKey)
			check(t, offer(ctx, target, testKey, secondKey))
		} else if repo, err := Open(ctx, failing, secondKey); err == nil {
			_, err = repo.Claim(ctx)
			done = err == nil
		}
		source.addBackup(t, target, secondKey)

		for _, lost := range formatObjects {
			rest := target.clone()
			delete(rest.objects, lost)
			_, err := Open(ctx, rest, testKey)
			wantWrongKey(t, "the old key without "+lost, err)
			if count := source.checkAll(t, rest, secondKey); count != len(source.ends) {
				t.Fatalf("failure after %d requests: got %d backups, want %d", allowed, count, len(source.ends))
			}
		}
	}
}

// TestSeveralOffers checks which keys open a repository, and whether release 1.1 can read it.
func TestSeveralOffers(t *testing.T) {
	ctx := t.Context()
	target := newMemory()
	newHistory(4).addBackup(t, target, testKey)
	repo := ok(Open(ctx, target, testKey))(t)
	wantVersion := func(when string, want int) {
		t.Helper()
		if got, intact := decodeFormat(target.objects[formatObject]); !intact || got.Version != want {
			t.Errorf("%s: got the format %d (intact: %t), want %d", when, got.Version, intact, want)
		}
	}

	check(t, repo.OfferKey(ctx, secondKey, clusterversion.BackupKeyChanges))
	check(t, repo.OfferKey(ctx, thirdKey, clusterversion.BackupKeyChanges))
	wantVersion("before the upgrade is final", changedKeyVersion)
	check(t, repo.OfferKey(ctx, thirdKey, clusterversion.Newest))
	wantVersion("after a repeated offer", changedKeyVersion)

	// These are more than the format can hold.
	for i := range 400 {
		check(t, repo.OfferKey(ctx, fmt.Appendf(nil, "%032d", i), clusterversion.Newest))
	}
	check(t, repo.OfferKey(ctx, secondKey, clusterversion.Newest))
	check(t, repo.OfferKey(ctx, thirdKey, clusterversion.Newest))
	wantVersion("with several offers", severalOffersVersion)

	claimSmall(t, target, secondKey)
	wantVersion("after the change", changedKeyVersion)
	_, err := Open(ctx, target, thirdKey)
	wantWrongKey(t, "the other offer", err)
}

// TestKeyChangeStopsOldUsers checks that repositories opened with the old key neither write, nor
// take the new objects for damage.
func TestKeyChangeStopsOldUsers(t *testing.T) {
	ctx := t.Context()
	source := newHistory(3)
	target := newMemory()
	source.addBackup(t, target, testKey)
	stale := claimSmall(t, target, testKey)

	changeKey(t, target, testKey, secondKey)
	if err := stale.Begin(ctx, "late"); !errors.Is(err, ErrSuperseded) {
		t.Errorf("an earlier session: got %v, want %v", err, ErrSuperseded)
	}
	_, err := stale.repo.Claim(ctx)
	wantWrongKey(t, "Claim", err)
	wantWrongKey(t, "OfferKey", stale.repo.OfferKey(ctx, thirdKey, clusterversion.Newest))

	source.addBackup(t, target, secondKey)
	_, err = stale.repo.Backups(ctx)
	wantWrongKey(t, "Backups", err)
}

// TestKeyChangeDuringBackup changes the key while a writer that is cut off is between two
// checkpoints. What it reads afterward must not be stored under the old key.
func TestKeyChangeDuringBackup(t *testing.T) {
	source := newHistory(3)
	source.churn(300)
	id := source.snapshot()
	target := newMemory()
	stale := claimSmall(t, target, testKey)
	stale.repo.limits.memoryBytes = defaultLimits.memoryBytes
	stale.repo.limits.checkpoint = time.Hour

	export := source.export(id)
	send := export.Send
	export.Send = func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
		changeKey(t, target, testKey, secondKey)
		return send(base, cursor, yield)
	}
	_, err := stale.Save(t.Context(), Backup{Name: id, ID: id}, new(Source), []Export{export})

	if packs := ok(target.List(t.Context(), packsDir))(t); len(packs) > 0 {
		t.Errorf("got %d packs with the old key, want none", len(packs))
	}
	wantWrongKey(t, "Save", err)
}

// TestFormatRolledBack puts the format from before a change back, as an attacker could.
func TestFormatRolledBack(t *testing.T) {
	source := newHistory(4)
	target := newMemory()
	source.addBackup(t, target, testKey)
	before := target.clone()
	changeKey(t, target, testKey, secondKey)
	source.addBackup(t, target, secondKey)

	for _, name := range formatObjects {
		target.objects[name] = before.objects[name]
	}
	_, err := Open(t.Context(), target, secondKey)
	wantWrongKey(t, "the new key", err)

	changeKey(t, target, testKey, secondKey)
	if count := source.checkAll(t, target, secondKey); count != 2 {
		t.Errorf("after repeating the change: got %d backups, want 2", count)
	}
}

func TestOpenPast(t *testing.T) {
	ctx := t.Context()
	present := newMemory()
	newHistory(5).addBackup(t, present, testKey)
	past := present.clone()
	changeKey(t, present, testKey, secondKey)

	for _, key := range [][]byte{testKey, secondKey} {
		repo := ok(OpenPast(ctx, past, present, key))(t)
		check(t, restore(ctx, repo, "b0", Selection{Export: "/x"}, model{}))
	}
	_, err := OpenPast(ctx, past, present, thirdKey)
	wantWrongKey(t, "a key of neither time", err)
}

func TestOfferKeyRefuses(t *testing.T) {
	plain := newMemory()
	claimSmall(t, plain, nil)
	sealed := newMemory()
	claimSmall(t, sealed, testKey)
	changeKey(t, sealed, testKey, secondKey)

	for _, c := range []struct {
		target         *memoryBucket
		oldKey, newKey []byte
		want           string
	}{
		{plain, nil, testKey, "use a new location"},
		{sealed, secondKey, nil, "use a new location"},
		{sealed, secondKey, []byte{}, "shorter than"},
		{sealed, secondKey, secondKey, "already been used"},
		{sealed, secondKey, bytes.TrimSpace(testKey), "already been used"},
	} {
		before := c.target.clone()
		err := offer(t.Context(), c.target, c.oldKey, c.newKey)
		unchanged := maps.EqualFunc(before.objects, c.target.objects, bytes.Equal)
		if err == nil || !strings.Contains(err.Error(), c.want) || !unchanged {
			t.Errorf("the key %q: got %v, want %q and no change", c.newKey, err, c.want)
		}
	}
}

// TestStoredKeys is like TestStoredBackups for a repository with a former and an offered key.
func TestStoredKeys(t *testing.T) {
	dir := bucket.Dir("testdata/format2")
	if *update && os.Mkdir(string(dir), 0o755) == nil {
		source := newHistory(6)
		check(t, source.save(t.Context(), dir, testKey, source.snapshot(), 1))
		changeKey(t, dir, testKey, secondKey)
		check(t, offer(t.Context(), dir, secondKey, thirdKey))
	}

	for _, key := range [][]byte{secondKey, thirdKey} {
		if result, _ := verifyAll(t, dir, key); len(result.Damage) > 0 || len(result.Backups) != 1 {
			t.Errorf("with the key %s: got %+v, want one intact backup", key, result)
		}
	}
}
