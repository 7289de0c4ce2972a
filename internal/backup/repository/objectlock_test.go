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
	h := newHistory(1)
	b := newMemory()
	var mu sync.Mutex
	locks, fail := map[string]time.Time{}, false
	var renewed int
	lock := func(_ context.Context, name string, until time.Time) error {
		mu.Lock()
		defer mu.Unlock()
		if fail {
			return errAway
		} else if locks[name].Equal(until) && name[0] == packsDir[0] {
			renewed++
		}
		locks[name] = until
		return nil
	}
	for day := range 12 {
		h.churn(30)
		check(t, h.save(ctx, b, testKey, h.snapshot(), 3))
		until := time.Unix(int64(1+day/4), 0)
		claim := func() *Session { return ok(ok(openSmall(ctx, b, testKey))(t).Claim(ctx))(t) }
		fail = true
		if err := claim().Lock(ctx, until, lock); !errors.Is(err, errAway) {
			t.Fatalf("without locks: %v", err)
		}
		fail = false
		check(t, claim().Lock(ctx, until, lock))

		left := newMemory()
		left.objects = maps.Clone(b.objects)
		maps.DeleteFunc(left.objects, func(name string, _ []byte) bool { return locks[name].Before(until) })
		v := ok(ok(Open(ctx, left, testKey))(t).Verify(ctx, "", func(*Backup, uint64) {}, func(*Backup, Loss) {}))(t)
		if n := h.checkAll(t, left, testKey); n != min(day+1, 3) || len(v.Damage) > 0 || !v.Backups[0].LockedUntil.Equal(until) {
			t.Fatalf("day %d: %d backups are left: %+v", day, n, v)
		}
	}
	if renewed > 0 {
		t.Errorf("%d packs were locked twice until the same time", renewed)
	}
}
