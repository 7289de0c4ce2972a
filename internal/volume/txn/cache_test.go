package txn

import (
	"math/rand/v2"
	"testing"

	"holdfast/internal/volume/schema"
)

func cacheOf(room *Inodes) *inodeCache {
	c := &inodeCache{Inodes: room}
	c.Clear()
	return c
}

// TestInodeCache checks that the cache evicts only when it is full, and returns only the inode that
// a volume stored last.
func TestInodeCache(t *testing.T) {
	const numbers = 3000
	for name, fit := range map[string]int64{"roomy": 100 * numbers, "tight": numbers / 4, "no room": 0} {
		t.Run(name, func(t *testing.T) {
			room := NewInodes(fit * cachedBytes(&schema.Inode{}))
			caches := []*inodeCache{cacheOf(room), cacheOf(room)}
			models := []map[schema.Ino]*schema.Inode{{}, {}}
			random := rand.New(rand.NewPCG(1, 2))
			inos := make([]schema.Ino, numbers) // not consecutive, so that they collide
			for i := range inos {
				inos[i] = schema.Ino(random.Uint32())
			}
			for range 200_000 {
				which := random.IntN(2)
				ino := inos[random.IntN(numbers)]
				c, model := caches[which], models[which]
				switch n := random.IntN(30_000); {
				case n == 0:
					c.Clear()
					clear(model)
				case n%3 == 0:
					model[ino] = &schema.Inode{Ino: ino}
					c.put(model[ino])
				case n%3 == 1:
					delete(model, ino)
					c.remove(ino)
				default:
					c.prefetch([]schema.DirEntry{{Ino: ino}})
					if got := c.get(ino); got != model[ino] && (got != nil || name == "roomy") {
						t.Fatalf("inode %d is %p, want %p", ino, got, model[ino])
					}
				}
			}
			for i := range room.shards {
				s := &room.shards[i]
				if s.bytes != int64(s.count)*cachedBytes(&schema.Inode{}) || (s.bytes > s.limit && s.count > 1) {
					t.Errorf("%d inodes count as %d bytes, of at most %d", s.count, s.bytes, s.limit)
				}
			}
		})
	}
}

// TestInodeCacheUnderChurn checks that hot inodes stay cached under heavy churn and that probes
// stay short.
func TestInodeCacheUnderChurn(t *testing.T) {
	const fit, hot = 48_000, 100 // nearly as many as the slots may hold
	c := cacheOf(NewInodes(fit * cachedBytes(&schema.Inode{})))
	random := rand.New(rand.NewPCG(1, 2))
	misses := 0
	for i := range 10 * fit {
		c.put(&schema.Inode{Ino: schema.Ino(random.Uint32()) + hot})
		if ino := schema.Ino(i % hot); c.get(ino) == nil {
			c.put(&schema.Inode{Ino: ino})
			misses++
		}
	}
	if misses > 3*hot {
		t.Errorf("%d inodes in use were loaded %d times", hot, misses)
	}
	s, steps := &c.shards[0], 0
	for i, slot := range s.slots {
		if slot.inode != nil {
			steps += (i - s.home(slot.view, slot.ino)) & (len(s.slots) - 1)
		}
	}
	if steps > 3*s.count {
		t.Errorf("a search passes %d other inodes on average", steps/s.count)
	}
}
