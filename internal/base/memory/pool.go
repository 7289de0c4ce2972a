package memory

import (
	"context"
	"net/netip"
	"slices"
	"sync"
)

// Owner is the user of a part of a Pool.
type Owner struct {
	// Group stands for a volume, or for a kind of job.
	Group uint32
	// Client is the address of the client that the memory is for, if any.
	Client netip.Addr
}

// Pool divides a number of bytes among owners, which wait for them in FIFO order. It is safe for
// concurrent use. A nil Pool has no limit.
//
// An owner may never return its bytes, because its disk hangs or it does not read its replies.
// Fixed shares would guard against that, but waste the pool while few owners are busy. Shares are
// therefore relative to what is free, as in the buffer of a network switch (Choudhury and Hahne,
// "Dynamic queue length thresholds", 1998). Alone, one client gets about half of the pool on one
// volume. A whole volume gets about three quarters, and so does a client on all volumes. An owner
// that waits for its share does not hold up the others.
type Pool struct {
	size int
	// forJobs is set if owners can keep their bytes for days. Each then always gets one grant, even
	// beyond the size, and more only while half of the pool stays free.
	forJobs bool
	// oneGroup is set if all owners are clients of one group, which may then fill the pool.
	oneGroup bool

	mu       sync.Mutex
	free     int // negative after Overdraw
	accounts map[accountKey]*account
	waiters  []*waiter
	// spare holds closed accounts for reuse, or each call of an otherwise idle client would
	// allocate.
	spare []*account
}

const (
	// groupFactor is how many times the free bytes a group, or a client in all groups, may hold.
	groupFactor = 3
	// fewOwners is the number of owners below which a group's share does not keep out another one.
	fewOwners = 4
	// maxSpareAccounts limits Pool.spare.
	maxSpareAccounts = 64
)

// accountKey names the account of an owner, or the sum for its group or its client.
type accountKey struct {
	Owner
	allClients, allGroups bool
}

type account struct {
	key     accountKey
	bytes   int
	owners  int // in a sum, the owners that hold bytes
	waiters int
}

// claim has the accounts that an owner's bytes count against. Without a client, or with
// Pool.oneGroup, there is only own.
type claim struct {
	own, group, client *account
}

type waiter struct {
	claim
	bytes   int
	granted chan struct{}
}

// NewPool returns a pool of size bytes.
func NewPool(size int) *Pool {
	return &Pool{size: size, free: size, accounts: make(map[accountKey]*account)}
}

// NewClientPool returns a pool of size bytes for the clients of one group.
func NewClientPool(size int) *Pool {
	pool := NewPool(size)
	pool.oneGroup = true
	return pool
}

func newJobPool(size int) *Pool {
	pool := NewPool(size)
	pool.forJobs = true
	return pool
}

// HasWaiters reports whether any owner is waiting for bytes.
func (p *Pool) HasWaiters() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiters) > 0
}

// HoldsUpOthers reports whether an owner holds bytes while another one is waiting.
func (p *Pool) HoldsUpOthers(owner Owner) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	own := p.accounts[accountKey{Owner: owner}]
	return own != nil && own.bytes > 0 && len(p.waiters) > own.waiters
}

// Used returns the bytes that are taken.
func (p *Pool) Used() int {
	if p == nil {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.size - p.free
}

// TryAcquire takes bytes if Acquire would not wait, and reports whether it did.
func (p *Pool) TryAcquire(owner Owner, bytes int) bool {
	if p == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	accounts := p.openLocked(owner)
	defer p.closeLocked(accounts)
	return p.tryLocked(accounts, bytes)
}

// TryOvertake is like TryAcquire, but goes ahead of the waiters. It is for amounts that are too
// small to delay them.
func (p *Pool) TryOvertake(owner Owner, bytes int) bool {
	if p == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	accounts := p.openLocked(owner)
	defer p.closeLocked(accounts)
	if !p.fitsLocked(bytes) || !p.withinShareLocked(accounts, bytes) {
		return false
	}
	p.moveLocked(accounts, bytes)
	return true
}

// Acquire waits for bytes. It returns false, having taken nothing, if done is closed first. More
// bytes than the pool has are granted when it is unused. To avoid a deadlock, a caller must not
// wait while it holds bytes that only it will release.
func (p *Pool) Acquire(owner Owner, bytes int, done <-chan struct{}) bool {
	if p == nil {
		return true
	}

	p.mu.Lock()
	accounts := p.openLocked(owner)
	if p.tryLocked(accounts, bytes) {
		p.closeLocked(accounts)
		p.mu.Unlock()
		return true
	}
	self := &waiter{claim: accounts, bytes: bytes, granted: make(chan struct{})}
	p.waiters = append(p.waiters, self)
	p.mu.Unlock()

	select {
	case <-self.granted:
		return true
	case <-done:
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.waiters, self)
	if i < 0 {
		return true // The bytes were granted in the meantime.
	}
	p.waiters = slices.Delete(p.waiters, i, i+1)
	p.closeLocked(accounts)
	p.wakeLocked()
	return false
}

// reserve is like Acquire, and returns the matching call of Release or the context's cause.
func (p *Pool) reserve(ctx context.Context, owner Owner, bytes int) (release func(), err error) {
	if !p.Acquire(owner, bytes, ctx.Done()) {
		return nil, context.Cause(ctx)
	}
	return func() { p.Release(owner, bytes) }, nil
}

// Overdraw takes bytes even if they are not available.
func (p *Pool) Overdraw(owner Owner, bytes int) { p.adjust(owner, bytes) }

// Release gives back bytes that the owner has taken.
func (p *Pool) Release(owner Owner, bytes int) { p.adjust(owner, -bytes) }

func (p *Pool) adjust(owner Owner, bytes int) {
	if p == nil || bytes == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	accounts := p.openLocked(owner)
	p.moveLocked(accounts, max(bytes, -accounts.own.bytes)) // releaseGroup may have come first
	p.closeLocked(accounts)
	p.wakeLocked()
}

// releaseGroup releases all bytes of a group's owners.
func (p *Pool) releaseGroup(group uint32) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	for key, held := range p.accounts {
		if key.Group == group && !key.allClients && !key.allGroups {
			accounts := p.openLocked(key.Owner)
			p.moveLocked(accounts, -held.bytes)
			p.closeLocked(accounts)
		}
	}
	p.wakeLocked()
}

// openLocked returns an owner's accounts, which stay in the map at least until closeLocked.
func (p *Pool) openLocked(owner Owner) claim {
	open := func(key accountKey) *account {
		found := p.accounts[key]
		if found == nil {
			found = p.newAccountLocked(key)
			p.accounts[key] = found
		}
		found.waiters++
		return found
	}

	accounts := claim{own: open(accountKey{Owner: owner})}
	if owner.Client.IsValid() && !p.oneGroup {
		accounts.group = open(accountKey{Owner: Owner{Group: owner.Group}, allClients: true})
		accounts.client = open(accountKey{Owner: Owner{Client: owner.Client}, allGroups: true})
	}
	return accounts
}

func (p *Pool) newAccountLocked(key accountKey) *account {
	last := len(p.spare) - 1
	if last < 0 {
		return &account{key: key}
	}

	reused := p.spare[last]
	p.spare = p.spare[:last]
	*reused = account{key: key}
	return reused
}

func (p *Pool) closeLocked(accounts claim) {
	for _, closing := range [...]*account{accounts.own, accounts.group, accounts.client} {
		if closing == nil {
			continue
		}
		closing.waiters--
		if closing.waiters == 0 && closing.bytes == 0 {
			delete(p.accounts, closing.key)
			if len(p.spare) < maxSpareAccounts {
				p.spare = append(p.spare, closing)
			}
		}
	}
}

// tryLocked takes bytes if they are available, and no waiter is entitled to them.
func (p *Pool) tryLocked(accounts claim, bytes int) bool {
	isNext := func(other *waiter) bool { return p.withinShareLocked(other.claim, other.bytes) }
	if !p.fitsLocked(bytes) || !p.withinShareLocked(accounts, bytes) || slices.ContainsFunc(p.waiters, isNext) {
		return false
	}
	p.moveLocked(accounts, bytes)
	return true
}

func (p *Pool) fitsLocked(bytes int) bool { return p.forJobs || min(bytes, p.size) <= p.free }

// withinShareLocked reports whether an owner may have more bytes, once they are free.
func (p *Pool) withinShareLocked(accounts claim, bytes int) bool {
	if p.forJobs {
		return accounts.own.bytes == 0 || p.free-bytes >= p.size/2
	}

	// A share must not depend on the bytes wanted, or small requests would overtake large ones
	// forever.
	left := max(p.free, 0)
	if p.oneGroup {
		return accounts.own.bytes <= left
	}
	if accounts.client == nil {
		return accounts.own.bytes <= groupFactor*left
	}

	// A client that is stuck with a large share must not shut out the other clients of its volume,
	// or itself from other volumes, when the rest of the pool is busy.
	admits := func(sum *account) bool {
		getsTurn := accounts.own.bytes == 0 && sum.owners < fewOwners && sum.bytes+2*bytes <= p.size
		return getsTurn || sum.bytes <= groupFactor*left
	}
	return accounts.own.bytes <= left && admits(accounts.group) && admits(accounts.client)
}

// moveLocked moves bytes from the pool to an owner, or back if the number is negative.
func (p *Pool) moveLocked(accounts claim, bytes int) {
	before := accounts.own.bytes
	accounts.own.bytes += bytes
	p.free -= bytes
	if accounts.client == nil {
		return
	}

	newOwners := min(accounts.own.bytes, 1) - min(before, 1)
	for _, sum := range [...]*account{accounts.group, accounts.client} {
		sum.bytes += bytes
		sum.owners += newOwners
	}
}

// wakeLocked grants bytes to the waiters in order, up to the first for which too few are free. It
// skips those that have their share.
func (p *Pool) wakeLocked() {
	stillWaiting := p.waiters[:0]
	for i, next := range p.waiters {
		if !p.withinShareLocked(next.claim, next.bytes) {
			stillWaiting = append(stillWaiting, next)
			continue
		}
		if !p.fitsLocked(next.bytes) {
			stillWaiting = append(stillWaiting, p.waiters[i:]...)
			break
		}

		p.moveLocked(next.claim, next.bytes)
		p.closeLocked(next.claim)
		close(next.granted)
	}

	clear(p.waiters[len(stillWaiting):])
	p.waiters = stillWaiting
}
