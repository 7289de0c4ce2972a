package nfs4

import (
	"slices"
	"sync"

	"holdfast/internal/nfs/locks"
)

// Loss is a series of revocations of one kind from one client. The embedded Revocation is the first
// of them.
type Loss struct {
	locks.Revocation
	Count int
}

// losses collects revocations between calls to TakeLosses. It keeps one entry per client and kind,
// so that removing a directory tree does not flood the cluster's event log.
type losses struct {
	mu  sync.Mutex
	all []Loss
}

func (l *losses) add(revocations []locks.Revocation) {
	if len(revocations) == 0 {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, revocation := range revocations {
		at := slices.IndexFunc(l.all, func(loss Loss) bool {
			return loss.Owner == revocation.Owner && loss.Kind == revocation.Kind
		})
		if at < 0 {
			at = len(l.all)
			l.all = append(l.all, Loss{Revocation: revocation})
		}
		l.all[at].Count++
	}
}

// TakeLosses returns the revocations that this node has applied as leader since the last call.
func (p *Program) TakeLosses() []Loss {
	p.losses.mu.Lock()
	defer p.losses.mu.Unlock()
	all := p.losses.all
	p.losses.all = nil
	return all
}
