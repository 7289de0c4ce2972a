// Package seed is the source of every random choice that a test makes.
//
// The seed is 1, so that a test makes the same choices every time. The flag -seed selects another,
// and so does the environment variable HOLDFAST_SEED, which also works for a list of packages. A
// test that has used the seed prints it when it fails.
package seed

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

var value uint64 = 1

func init() {
	if text := os.Getenv("HOLDFAST_SEED"); text != "" {
		var err error
		if value, err = strconv.ParseUint(text, 10, 64); err != nil {
			panic(fmt.Sprintf("HOLDFAST_SEED must be a number: %v", err))
		}
	}

	if testing.Testing() {
		flag.Uint64Var(&value, "seed", value, "the seed of the tests' random choices")
	}
}

var (
	mu sync.Mutex
	// uses counts how often each running test has asked for the seed.
	uses = map[testing.TB]int{}
)

// use counts a test's use of the seed, and returns the count. From the first use on, the test
// prints the seed if it fails.
func use(t testing.TB) int {
	mu.Lock()
	defer mu.Unlock()

	uses[t]++
	if uses[t] == 1 {
		t.Cleanup(func() {
			mu.Lock()
			defer mu.Unlock()
			delete(uses, t)
			if t.Failed() {
				t.Logf("to make the same random choices again, add after the package: -run '^%s$' -seed %d",
					t.Name(), value)
			}
		})
	}
	return uses[t]
}

// Value returns the seed, for a test that passes it on or tries a range of seeds.
func Value(t testing.TB) uint64 {
	use(t)
	return value
}

// Source returns a new stream of random numbers and bytes, which depends only on the seed, the
// test's name and the number of its earlier calls. It is not safe for concurrent use: get one for
// each goroutine before starting it.
func Source(t testing.TB) *rand.ChaCha8 {
	call := use(t)
	key := fmt.Appendf(nil, "%d %s %d", value, t.Name(), call)
	return rand.NewChaCha8(sha256.Sum256(key))
}

// Rand returns a generator on a new Source.
func Rand(t testing.TB) *rand.Rand { return rand.New(Source(t)) }

// Bytes returns the first n bytes of a new Source.
func Bytes(t testing.TB, n int) []byte {
	b := make([]byte, n)
	_, _ = Source(t).Read(b) // it never fails
	return b
}
