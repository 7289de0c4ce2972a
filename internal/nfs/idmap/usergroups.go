// Package idmap queries the machine's name service for a user's groups, because an NFS call with
// AUTH_SYS lists at most 16 (RFC 5531 appendix A), for the IDs and the names of the owners in
// NFSv4, and for the users of Kerberos principals.
//
// It runs id(1) and getent(1), because programs built without cgo read only /etc/group. These tools
// follow nsswitch.conf, and therefore use SSSD, LDAP or any other configured source.
package idmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

const (
	// lookupWorkers is the number of concurrent lookups.
	lookupWorkers = 4
	// maxQueued limits the queued lookups in total, and maxPerClient limits them per client.
	// maxUsers limits the number of cached users.
	maxQueued    = 1 << 13
	maxPerClient = 1 << 10
	maxUsers     = 1 << 14

	// lookupTimeout is how long a call waits for an answer. An id process that takes longer is
	// killed.
	lookupTimeout = 3 * time.Second
	// refreshAge is the age at which an answer is looked up again; the old answer is used in the
	// meantime. retryDelay is the delay before a failed or empty lookup is repeated.
	refreshAge = 5 * time.Minute
	retryDelay = 30 * time.Second
	// MaxGroups is the maximum number of groups used for a user. It is limited because every log
	// entry for the user's changes lists all of the groups.
	MaxGroups = 4096
)

// The exit codes with which the programs report that they have no answer.
const (
	exitIDNotFound       = 1
	exitGetentNotFound   = 2
	exitGetentCannotList = 3
	// exitNever matches no exit code, not even the -1 of a process that was killed.
	exitNever = -2
)

// Table caches the results of user and group lookups. It is safe for concurrent use.
type Table struct {
	log    *slog.Logger
	lookup func(ctx context.Context, key query) ([]uint32, error)

	mu           sync.Mutex // guards the fields below
	fairQueue    fairQueue
	users        map[query]*user
	lastErr      error // error of the last lookup
	lastLookupAt time.Time
}

// query asks for a user's groups, for an owner in a getent(1) database, or for an account.
type query struct {
	uid            uint32
	name, database string
	// account asks for the UID, the GID and the groups of the user name or, failing that, alias.
	account bool
	alias   string
}

// user is the cache entry for a query. A failed or empty lookup does not replace the last answer,
// because the name service may report a user as unknown merely because it has lost contact with its
// directory server.
type user struct {
	groups       []uint32 // nil if unknown; for an account, the UID and the GID come first
	owner        string   // the answer to a query with a database, whose groups are empty
	nextLookupAt time.Time
	inProgress   bool
	absent       bool          // the last lookup succeeded, and found nothing
	settled      chan struct{} // closed when the first lookup finishes, even if it fails
}

func (u *user) hasAnswer() bool { return u.groups != nil }

// New returns a table that performs no lookups until Run is called.
func New(log *slog.Logger) *Table {
	return &Table{log: log, lookup: lookup, fairQueue: newFairQueue(), users: make(map[query]*user)}
}

// Run performs lookups until ctx is done.
func (t *Table) Run(ctx context.Context) {
	var work sync.WaitGroup
	for range lookupWorkers {
		wait.Go(ctx, &work, func() {
			for {
				key, ok := t.next(ctx)
				if !ok {
					return
				}
				t.resolve(ctx, key)
			}
		})
	}
	work.Wait()
}

// Groups returns the sorted groups of a user on behalf of a client, or nil if the name service does
// not know the user. It never blocks. If there is no answer yet, it returns nil groups and a
// channel that is closed when the lookup has finished, or no channel if the queue is full. The
// caller must not modify the groups.
func (t *Table) Groups(client netip.Addr, uid uint32) (groups []uint32, settled <-chan struct{}) {
	return t.answer(client, query{uid: uid})
}

func (t *Table) answer(client netip.Addr, key query) (numbers []uint32, settled <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.answerLocked(client, key)
}

// answerLocked returns the cached answer to a query, and queues a lookup if one is due. While the
// first lookup is pending, it returns a channel that is closed when that lookup has finished.
// numbers is nil if there is no answer. Otherwise it holds a user's groups, after the UID and the
// GID if the query is for an account. For an owner it is empty, and the answer is in the entry's
// field owner.
func (t *Table) answerLocked(client netip.Addr, key query) (numbers []uint32, settled <-chan struct{}) {
	entry := t.users[key]
	if entry == nil {
		if len(t.users) >= maxUsers {
			t.evict()
		}
		entry = &user{settled: make(chan struct{})}
		t.users[key] = entry
	}

	lookupDue := !entry.inProgress && !time.Now().Before(entry.nextLookupAt)
	if lookupDue {
		queued := t.fairQueue.add(client, key)
		entry.inProgress = queued
		if !queued {
			// The queue is full, so this lookup is skipped.
			if !entry.hasAnswer() {
				delete(t.users, key)
			}
			return entry.groups, nil
		}
	}

	select {
	case <-entry.settled:
		return entry.groups, nil
	default:
		return nil, entry.settled
	}
}

// Wait blocks until settled, a channel returned by Groups, is closed, the lookup timeout elapses,
// or ctx is done.
func Wait(ctx context.Context, settled <-chan struct{}) { wait.AtMost(ctx, lookupTimeout, settled) }

// evict first drops the users unknown to the name service, which any client can make up. If that is
// not enough, it drops the users that are due for a refresh, and then all users without a pending
// lookup.
func (t *Table) evict() {
	now := time.Now()
	rounds := []func(u *user) bool{
		func(u *user) bool { return !u.hasAnswer() },
		func(u *user) bool { return now.After(u.nextLookupAt) },
		func(*user) bool { return true },
	}

	for _, evictable := range rounds {
		maps.DeleteFunc(t.users, func(_ query, u *user) bool { return !u.inProgress && evictable(u) })
		if len(t.users) < maxUsers {
			return
		}
	}
}

// resolve performs a queued lookup, caches its result, and wakes the callers that wait for it.
func (t *Table) resolve(ctx context.Context, key query) {
	lookupCtx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	var groups []uint32
	var owner string
	var err error
	asksForOwner := key.database != ""
	if !asksForOwner {
		groups, err = t.lookup(lookupCtx, key)
	} else {
		owner, err = lookupOwner(lookupCtx, key)
		if owner != "" {
			groups = []uint32{} // nil would mean that the owner is unknown
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	entry := t.users[key] // it is never evicted while its lookup is in progress
	entry.inProgress = false
	entry.nextLookupAt = time.Now().Add(refreshAge)
	entry.absent = groups == nil && err == nil
	if groups != nil {
		entry.groups = groups
		entry.owner = owner
	} else {
		// Any earlier answer stays, because the name service may only have lost its directory
		// server.
		entry.nextLookupAt = time.Now().Add(retryDelay)
	}

	select {
	case <-entry.settled:
	default:
		close(entry.settled)
	}
	// A lookup that the shutdown has cut short says nothing about the name service.
	if ctx.Err() == nil {
		t.recordResult(err)
	}
}

// recordResult logs when lookups start to fail and when they recover.
func (t *Table) recordResult(err error) {
	switch {
	case err != nil && t.lastErr == nil:
		t.log.Warn("cannot look up users and Unix groups on this node: users in more than 16 Unix groups get only "+
			"the Unix groups that the client sends, owner names are refused, and Kerberos users that are new to "+
			"this node wait", "err", err)
	case err == nil && t.lastErr != nil:
		t.log.Info("user and Unix group lookups are working again")
	}

	t.lastErr = err
	t.lastLookupAt = time.Now()
}

// Failure returns the error of the last lookup. It returns nil if that lookup succeeded, or if the
// failure is old and no client has needed a lookup since.
func (t *Table) Failure() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.lastLookupAt) > 2*retryDelay {
		return nil
	}
	return t.lastErr
}

// lookup queries the name service. A nil result without an error means that the user does not
// exist.
func lookup(ctx context.Context, key query) ([]uint32, error) {
	if key.account {
		return lookupAccount(ctx, key)
	}

	// The plus sign marks the argument as a number, even if a user has that number as a name.
	out, err := run(ctx, exitIDNotFound, "id", "-G", "+"+strconv.FormatUint(uint64(key.uid), 10))
	if err != nil || out == "" {
		return nil, err
	}
	return parseGroups(out)
}

// run runs a program and returns its output. notFoundCode is the exit code with which the program
// reports that a key was not found; it is not treated as an error.
func run(ctx context.Context, notFoundCode int, name string, args ...string) (string, error) {
	cmd := platform.Command(ctx, name, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()

	if ctx.Err() != nil {
		return "", fmt.Errorf("%s: timed out after %s: %w", name, lookupTimeout, ctx.Err())
	}
	exit, exited := errors.AsType[*exec.ExitError](err)
	notFound := exited && exit.ExitCode() == notFoundCode
	if err != nil && !notFound {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return string(out), nil
}

// parseGroups returns the groups in the output of id -G, sorted and limited to MaxGroups.
func parseGroups(out string) ([]uint32, error) {
	groups := []uint32{} // nil would mean that the user is unknown
	for _, word := range strings.Fields(out) {
		gid, err := strconv.ParseUint(word, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("id -G printed %q: %w", word, err)
		}
		groups = append(groups, uint32(gid))
	}

	slices.Sort(groups)
	groups = slices.Compact(groups)
	return groups[:min(len(groups), MaxGroups)], nil
}
