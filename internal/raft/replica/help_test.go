package replica

import (
	"slices"
	"sync"
	"testing"
)

func TestQueueWithHelper(t *testing.T) {
	for _, tt := range []struct {
		name          string
		before        func(q *queue[int])
		helped, woken bool
	}{
		{"little", func(*queue[int]) {}, true, false},
		{"much", func(q *queue[int]) { q.add([]int{2}) }, false, true},
		{"another puts more", func(q *queue[int]) { q.put([]int{2}) }, false, true},
		{"the worker is at work", func(q *queue[int]) { q.working.Lock() }, false, true},
		{"too late", (*queue[int]).withdraw, false, true},
	} {
		var q queue[int]
		q.init()
		q.offer()
		q.put([]int{1})
		tt.before(&q)
		helped := q.help(func(items []int) bool { return len(items) == 1 }, func([]int) bool { return true })
		if woken := len(q.wake) > 0; helped != tt.helped || woken != tt.woken {
			t.Errorf("%s: helped %v, the worker is woken %v", tt.name, helped, woken)
		}
	}
}

func TestQueueEndsWithFailure(t *testing.T) {
	var q queue[int]
	q.init()
	var done []int
	for i := range 3 {
		q.offer()
		q.put([]int{i})
		q.help(nil, func(items []int) bool { done = append(done, items...); return i == 0 })
	}
	if !slices.Equal(done, []int{0, 1}) {
		t.Errorf("%v were done, and 1 has failed", done)
	}
}

// TestHelpers: some help, some do not, and some offer it and never come. All is done in order.
func TestHelpers(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, 3, nil)
	l := c.leader()
	for range 3 {
		l.replica.OfferHelp()
		l = c.mustDo(l, 100)
	}
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			for range 200 {
				helps := i > 0 && l.replica.OfferHelp()
				_ = l.replica.Propose(t.Context(), make([]byte, 100+i)) // another may lead by now
				if helps {
					l.replica.Help()
				}
			}
		})
	}
	all.Wait()
	c.mustDo(l, 100)
	c.agree()
}
