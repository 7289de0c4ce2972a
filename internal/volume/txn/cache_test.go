package txn

import (
	"math/rand/v2"
	"testing"

	"holdfast/internal/volume/schema"
)

func cacheOf(room *Inodes) *inodeCache {
	cache := &inodeCache{Inodes: room}
	cache.Clear()
	return cache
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
				cache, model := caches[which], models[which]

				switch choice := random.IntN(30_000); {
				case choice == 0:
					cache.Clear()
					clear(model)
				case choice%3 == 0:
					model[ino] = &schema.Inode{Ino: ino}
					cache.put(model[ino])
				case choice%3 == 1:
					delete(model, ino)
					cache.remove(ino)
				default:
					cache.prefetch([]schema.DirEntry{{Ino: ino}})
					got := cache.get(ino)
					evicted := got == nil && name != "roomy"
					if got != model[ino] && !evicted {
						t.Fatalf("inode %d is %p, want %p", ino, got, model[ino])
					}
				}
			}

			for i := range room.shards {
				shard := &room.shards[i]
				wantBytes := int64(shard.count) * cachedBytes(&schema.Inode{})
				overfull := shard.bytes > shard.maxBytes && shard.count > 1
				if shard.bytes != wantBytes || overfull {
					t.Errorf("%d inodes count as %d bytes, want %d and at most %d",
						shard.count, shard.bytes, wantBytes, shard.maxBytes)
				}
			}
		})
	}
}

// TestInodeCacheUnderChurn checks that hot inodes stay cached under heavy churn and that probes
// stay short.
func TestInodeCacheUnderChurn(t *testing.T) {
	const fit, hot = 48_000, 100 // nearly as many as the slots may hold
	cache := cacheOf(NewInodes(fit * cachedBytes(&schema.Inode{})))
	random := rand.New(rand.NewPCG(1, 2))

	misses := 0
	for i := range 10 * fit {
		cache.put(&schema.Inode{Ino: schema.Ino(random.Uint32()) + hot})
		if ino := schema.Ino(i % hot); cache.get(ino) == nil {
			cache.put(&schema.Inode{Ino: ino})
			misses++
		}
	}
	if misses > 3*hot {
		t.Errorf("%d inodes in use were loaded %d times, want at most %d", hot, misses, 3*hot)
	}

	shard := &cache.shards[0]
	steps := 0
	for i, slot := range shard.slots {
		if slot.inode != nil {
			steps += (i - shard.home(slot.view, slot.ino)) & (len(shard.slots) - 1)
		}
	}
	if steps > 3*shard.count {
		t.Errorf("a search passes %d other inodes on average, want at most 3", steps/shard.count)
	}
}
