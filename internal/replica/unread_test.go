package replica

import (
	"testing"
	"time"
)

func TestUnread(t *testing.T) {
	for _, tt := range []struct {
		name   string
		hinder func(follower, other *simNode)
		want   bool
	}{
		{"all keep up", func(_, _ *simNode) {}, true},
		{"another is away", func(_, other *simNode) { other.crash() }, false},
		{"it applies slowly", func(follower, _ *simNode) { follower.slow = 10000 * simMS }, false},
	} {
		s := calm(t, 1, 3)
		l := s.leader()
		follower := s.nodes[l.id%3]
		tt.hinder(follower, s.nodes[(l.id+1)%3])
		for range 2 * unreadUnapplied {
			s.mustPropose()
		}
		s.run(200 * time.Millisecond)
		if follower.core.unread() != tt.want || l.core.unread() {
			t.Errorf("%s: past the page cache at a follower: %v, at the leader: %v", tt.name, follower.core.unread(), l.core.unread())
		}
	}
}
