package repository

import (
	"context"
	"errors"
	"maps"
	"sync"
	"testing"
	"time"
)

// TestLock destroys every object whose lock is too short after each backup, and restores all
// backups from the rest.
func TestLock(t *testing.T) {
	ctx := t.Context()
	source := newHistory(1)
	target := newMemory()

	var mu sync.Mutex
	locks := map[string]time.Time{}
	fail := false
	var renewed int
	lock := func(_ context.Context, name string, until time.Time) error {
		mu.Lock()
		defer mu.Unlock()
		if fail {
			return errAway
		}
		if locks[name].Equal(until) && name[0] == packsDir[0] {
			renewed++
		}
		locks[name] = until
		return nil
	}

	for day := range 12 {
		source.churn(30)
		check(t, source.save(ctx, target, testKey, source.snapshot(), 3))

		until := time.Unix(int64(1+day/4), 0)
		claim := func() *Session { return claimSmall(t, target, testKey) }
		fail = true
		if err := claim().Lock(ctx, until, lock); !errors.Is(err, errAway) {
			t.Fatalf("Lock while the bucket fails: got %v, want %v", err, errAway)
		}
		fail = false
		check(t, claim().Lock(ctx, until, lock))

		left := newMemory()
		left.objects = maps.Clone(target.objects)
		maps.DeleteFunc(left.objects, func(name string, _ []byte) bool { return locks[name].Before(until) })
		result, _ := verifyAll(t, left, testKey)
		count := source.checkAll(t, left, testKey)
		want := min(day+1, 3)
		if count != want || len(result.Damage) > 0 || !result.Backups[0].LockedUntil.Equal(until) {
			t.Fatalf("day %d: got %d backups, %+v, want %d intact ones locked until %v",
				day, count, result, want, until)
		}
	}

	if renewed > 0 {
		t.Errorf("%d packs were locked twice until the same time, want none", renewed)
	}
}
