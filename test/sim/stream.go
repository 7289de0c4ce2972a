package sim

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
)

// stream is a random source. Each fault, client process, node and link has its own. Removing part
// of a run (see Config.Only and Config.Processes) therefore does not change the other parts' draws,
// and the rest stays as close as possible to the original.
type stream struct{ *rand.Rand }

// stream returns the random source derived from the given name, the numbers and the seed.
func (w *World) stream(name string, numbers ...uint64) stream {
	hash := fnv.New64a()
	_, _ = io.WriteString(hash, name) // a hash cannot fail
	var buf [8]byte
	for _, number := range numbers {
		binary.BigEndian.PutUint64(buf[:], number)
		hash.Write(buf[:])
	}
	// Volumes that share machines have the same seed, but must not make the same draws.
	if w.number > 0 {
		fmt.Fprintf(hash, "volume %d", w.number)
	}

	return stream{rand.New(rand.NewPCG(w.cfg.Seed, hash.Sum64()))}
}

// between draws a number from lo to hi, inclusive.
func (s stream) between(lo, hi int64) int64 { return lo + s.Int64N(hi-lo+1) }

// chance draws true with probability p.
func (s stream) chance(p float64) bool { return p > 0 && s.Float64() < p }

// pick draws one of the choices.
func pick[T any](rng stream, choices ...T) T { return choices[rng.IntN(len(choices))] }

// pickFile draws one of the files.
func pickFile(rng stream, files []simFile) *simFile { return &files[rng.IntN(len(files))] }
