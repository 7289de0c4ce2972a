// Package idmap asks the machine's name service which groups a user is in, as a call of NFS
// with AUTH_SYS names 16 at most (RFC 5531 appendix A), and which numbers users and groups have
// that clients name.
//
// It runs id(1) and getent(1), since programs that are built without cgo read /etc/group and
// nothing else: these go by nsswitch.conf, and so to SSSD, LDAP or whatever the machine has.
package idmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// processes is how many users are asked for at a time.
	processes = 4
	// maxQueued bounds the users that wait to be asked for, maxPerClient those of one client, and
	// maxUsers those that are remembered.
	maxQueued    = 1 << 13
	maxPerClient = 1 << 10
	maxUsers     = 1 << 14

	// patience is how long a call waits for an answer; an id that takes longer is ended.
	patience = 3 * time.Second
	// An answer is asked for again after refresh; the old one serves meanwhile. One that could not
	// be had is asked for again after retry.
	refresh = 5 * time.Minute
	retry   = 30 * time.Second
	// MaxGroups is how many groups of a user count. Each change that the user makes names them all.
	MaxGroups = 4096
	// maxName is how long a name may be with its domain.
	maxName = 320
)

// Table knows the groups of the users that somebody asked for. Safe for concurrent use.
type Table struct {
	log    *slog.Logger
	lookup func(ctx context.Context, q question) ([]uint32, error)

	mu       sync.Mutex // guards what follows
	turns    turns
	users    map[question]*user
	failed   error // of the last lookup
	failedAt time.Time
}

// question is which groups a user is in, or which number a name has in a database of getent(1).
type question struct {
	uid            uint32
	name, database string
}

// user is a question and its last answer, which stands until there is another: that the name
// service does not know a user any more may be because it has lost touch with the directory.
type user struct {
	groups  []uint32 // nil: not known
	due     time.Time
	asking  bool
	settled chan struct{} // closed by the first answer, a failure included
}

// New returns a table that asks nobody before Run runs.
func New(log *slog.Logger) *Table {
	return &Table{log: log, lookup: lookup, turns: newTurns(), users: make(map[question]*user)}
}

// Run asks the name service until ctx is done.
func (t *Table) Run(ctx context.Context) {
	var work sync.WaitGroup
	for range processes {
		wait.Go(ctx, &work, func() {
			for {
				q, ok := t.next(ctx)
				if !ok {
					return
				}
				t.ask(ctx, q)
			}
		})
	}
	work.Wait()
}

// Of returns the groups of a user whom a client names, in order; nil if the name service does not
// know him. It never waits: where nothing is known yet it returns a channel that is closed when
// there is an answer, and nil groups. The caller must not change the groups.
func (t *Table) Of(client netip.Addr, uid uint32) (groups []uint32, settled <-chan struct{}) {
	return t.answer(client, question{uid: uid})
}

// Number returns the number of a user, or of a group, that a client names as NFSv4 does, with a
// domain behind it; false if the name service does not know it. It waits as little as Of.
func (t *Table) Number(client netip.Addr, name string, group bool) (id uint32, known bool, settled <-chan struct{}) {
	if len(name) > maxName || strings.ContainsAny(name, "\x00\n") {
		return 0, false, nil
	}
	q := question{name: name, database: "passwd"}
	if group {
		q.database = "group"
	}
	ids, settled := t.answer(client, q)
	if len(ids) == 0 {
		return 0, false, settled
	}
	return ids[0], true, nil
}

func (t *Table) answer(client netip.Addr, q question) (numbers []uint32, settled <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.users[q]
	if u == nil {
		if len(t.users) >= maxUsers {
			t.makeRoom()
		}
		u = &user{settled: make(chan struct{})}
		t.users[q] = u
	}
	if !u.asking && !time.Now().Before(u.due) {
		if u.asking = t.turns.add(client, q); !u.asking { // so many wait that this one does without
			if u.groups == nil {
				delete(t.users, q)
			}
			return u.groups, nil
		}
	}
	select {
	case <-u.settled:
		return u.groups, nil
	default:
		return nil, u.settled
	}
}

// Wait waits until a channel of Of is closed, for as long as a call may wait for its groups.
func Wait(ctx context.Context, settled <-chan struct{}) {
	late := time.NewTimer(patience)
	defer late.Stop()
	select {
	case <-settled:
	case <-late.C:
	case <-ctx.Done():
	}
}

// makeRoom forgets those whom the name service does not know, whom anybody can make up. If they are
// too few it forgets those that are due to be asked for again, and then all that nobody waits for.
func (t *Table) makeRoom() {
	now := time.Now()
	for _, goes := range []func(u *user) bool{
		func(u *user) bool { return u.groups == nil },
		func(u *user) bool { return now.After(u.due) },
		func(*user) bool { return true },
	} {
		for q, u := range t.users {
			if !u.asking && goes(u) {
				delete(t.users, q)
			}
		}
		if len(t.users) < maxUsers {
			return
		}
	}
}

// ask looks one user up.
func (t *Table) ask(ctx context.Context, q question) {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	groups, err := t.lookup(limited, q)
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.users[q]
	u.asking, u.due = false, time.Now().Add(refresh)
	if groups != nil {
		u.groups = groups
	} else {
		u.due = time.Now().Add(retry)
	}
	select {
	case <-u.settled:
	default:
		close(u.settled)
	}
	if ctx.Err() == nil {
		t.note(err)
	}
}

// note logs when lookups begin to fail, and when they work again.
func (t *Table) note(err error) {
	switch {
	case err != nil && t.failed == nil:
		t.log.Warn("users and groups cannot be looked up on this node: who is in more than 16 groups has only those that the client names, and names of owners are refused", "err", err)
	case err == nil && t.failed != nil:
		t.log.Info("users and groups can be looked up again")
	}
	t.failed, t.failedAt = err, time.Now()
}

// Failure returns why the last lookup failed. It returns nil if that lookup worked, or is so old
// that no client has needed another one.
func (t *Table) Failure() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.failedAt) > 2*retry {
		return nil
	}
	return t.failed
}

// lookup asks the name service. Without an error, nil means that there is no such user.
func lookup(ctx context.Context, q question) ([]uint32, error) {
	if q.database != "" {
		// Most services know the bare name alone. Those that know several domains have the user
		// of one of them by it, who may be another.
		bare, _, _ := strings.Cut(q.name, "@")
		out, err := run(ctx, 2, "getent", "--", q.database, q.name, bare)
		if err != nil {
			return nil, err
		}
		return parseEntry(out)
	}
	// The plus says that it is a number, also if a user has it for a name.
	out, err := run(ctx, 1, "id", "-G", "+"+strconv.FormatUint(uint64(q.uid), 10))
	if err != nil || out == "" {
		return nil, err
	}
	return parse(out)
}

// run returns what a program prints, which ends with the code unknown if it knows not all it was
// asked for.
func run(ctx context.Context, unknown int, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return "", fmt.Errorf("%s: no answer within %s: %w", name, patience, ctx.Err())
	case errors.As(err, &exit) && exit.ExitCode() == unknown:
	case err != nil:
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return string(out), nil
}

// parseEntry reads the number in the first line that getent prints: "name:password:number:...".
func parseEntry(out string) ([]uint32, error) {
	line, _, _ := strings.Cut(out, "\n")
	if line == "" {
		return nil, nil
	}
	if fields := strings.Split(line, ":"); len(fields) > 2 {
		if id, err := strconv.ParseUint(fields[2], 10, 32); err == nil {
			return []uint32{uint32(id)}, nil
		}
	}
	return nil, fmt.Errorf("getent printed %q", line)
}

// parse reads what id -G prints: the primary group, then the others.
func parse(out string) ([]uint32, error) {
	groups := []uint32{}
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
