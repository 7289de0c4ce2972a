// Package copier copies the exports of another NFS server, the volume's predecessor, into a volume.
// It runs on the leader, reads with nfsclient.Reader, and writes with transfers.
//
// A pass has no state outside the volume. It compares the predecessor's listings with the volume's
// directories, and each file's attributes with the stamp in its schema.Former, which is written
// after the data. The same code therefore makes the first copy, resumes after a failover, copies
// changes, and verifies: a pass that finds no difference shows that the volume is the same.
//
// A file's ID comes from its fileid and its handle, so a renamed file is only linked anew, and a
// reused fileid is another file. Files that lose their last name are freed at the end of the pass.
package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// The limits of a pass, which also bound its memory. Beyond them, it needs some bytes for each
// directory, and for each name in the directories that it is reading.
const (
	maxExports    = 8
	maxDirs       = 32
	maxFiles      = 256 // most of them wait for the log
	maxCalls      = 64
	maxBuffered   = 32 << 20
	maxLinked     = 1 << 20 // files of which only some names have been seen
	maxListed     = 1000    // paths of a problem
	maxDirEntries = 1 << 26

	// callTimeout outlasts a restart of the predecessor and its grace period.
	callTimeout = 3 * time.Minute
	// maxRestarts is how often a pass starts over with a new session.
	maxRestarts = 3
)

// Config is what a pass needs of its node.
type Config struct {
	Volume *volume.Volume
	Spec   *config.VolumeSpec
	// Exec proposes an entry and returns its outcome.
	Exec func(ctx context.Context, kind volume.EntryKind, payload []byte) error
	// Owner returns the ID of a user or a group that NFSv4 names.
	Owner func(ctx context.Context, name string, group bool) (id uint32, ok bool)
	// Say reports the progress.
	Say func(string)
	// Connect is nfsclient.Connect.
	Connect func(ctx context.Context, cfg nfsclient.Config) (*nfsclient.Server, error)
}

// mode says which of the differences a pass acts on.
type mode uint8

const (
	copying mode = iota
	counting
	pruning // only removes, which needs no space
)

// Run makes a pass. A volume must have only one at a time.
func Run(ctx context.Context, c Config, q api.CopyRequest) (res api.CopyResult, err error) {
	if q.DryRun {
		return c.run(ctx, q, counting)
	}
	for pruned, restarts := false, 0; ; {
		before := res.Changed
		res, err = c.run(ctx, q, copying)
		res.Changed += before
		switch {
		case lostSession(err) && restarts < maxRestarts:
			restarts++
		case !errors.Is(err, cause.NoSpace):
			return res, err
		case pruned:
			return res, fmt.Errorf("%w. What has been copied is kept: make room, and run the command again", err)
		default: // what the predecessor no longer has may be taking the space
			pruned = true
			removed, err := c.run(ctx, q, pruning)
			res.Changed += removed.Changed
			if err != nil && !errors.Is(err, cause.NoSpace) {
				return res, err
			}
		}
	}
}

// lostSession reports whether err concerns the NFSv4 session rather than a file.
func lostSession(err error) bool {
	failed, ok := errors.AsType[*nfsclient.Error](err)
	return ok && (failed.Op == "SEQUENCE" || failed.Op == "COMPOUND")
}

// pass is one walk over all exports.
type pass struct {
	Config
	mode   mode
	old    *nfsclient.Server
	server predecessor.Server
	// exported has the paths of the exports (true), and of the directories above them (false).
	exported    map[string]bool
	fail        context.CancelCauseFunc
	rate        *rate.Limiter
	dirs, files chan struct{}
	buffered    *semaphore.Weighted

	mu       sync.Mutex // guards the rest, and server.Change
	res      api.CopyResult
	problems map[string]*api.CopyProblem
	linked   map[linkKey]linkState
	newest   int64 // the latest ctime so far, which the predecessor's clock has passed
}

func (c Config) run(ctx context.Context, q api.CopyRequest, m mode) (api.CopyResult, error) {
	began, address := time.Now(), q.From
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), nfsclient.DefaultPort)
	}
	p := &pass{
		Config: c, mode: m, server: predecessor.Server{Name: q.From}, exported: map[string]bool{},
		rate: rate.NewLimiter(rate.Inf, chunkBytes), dirs: make(chan struct{}, maxDirs), files: make(chan struct{}, maxFiles),
		buffered: semaphore.NewWeighted(maxBuffered), problems: map[string]*api.CopyProblem{}, linked: map[linkKey]linkState{},
	}
	if q.Rate > 0 {
		p.rate.SetLimit(rate.Limit(q.Rate))
	}
	if was := c.Volume.Predecessor(); was.In(predecessor.Copying) || was.In(predecessor.Withdrawn) {
		p.server.Exports = slices.Clone(was.Exports)
		p.server.Change = was.Change
	} else if was != nil {
		return p.res, api.Errorf(http.StatusConflict, "the switch is complete, or the old handles are retired, so nothing more is copied")
	}
	var err error
	p.old, err = c.Connect(ctx, nfsclient.Config{Address: address, Slots: maxCalls, DialTimeout: 5 * time.Second, ReplyTimeout: callTimeout / 2, CallTimeout: callTimeout})
	if err != nil {
		return p.res, api.Errorf(http.StatusBadGateway, "the old server %s cannot be read: %v. It must be running, and accept connections from all data nodes", q.From, err)
	}
	defer p.old.Close()
	p.server.Scope = p.old.Scope
	p.res.Versions = p.old.Versions
	p.res.Lease = p.old.Lease
	p.res.Source = p.old.Source
	p.res.Mounts = p.old.Mounts
	if err := p.separate(ctx); err != nil {
		return p.res, err
	}
	trees, err := p.survey(ctx, q.Strict)
	if err == nil { // this also waits for the entries of an interrupted pass
		err = p.record(ctx)
	}
	if err == nil {
		err = p.walkAll(ctx, trees)
	}
	if err == nil {
		err = p.record(ctx)
	}
	p.res.Took = time.Since(began)
	p.res.Problems = []api.CopyProblem{}
	for _, reason := range slices.Sorted(maps.Keys(p.problems)) {
		slices.Sort(p.problems[reason].Paths)
		p.res.Problems = append(p.res.Problems, *p.problems[reason])
	}
	if errors.Is(err, nfsclient.ErrNoAnswer) {
		err = fmt.Errorf("%s: %w. Run the command again to continue", q.From, err)
	}
	return p.res, err
}

// separate ends the transfers of an interrupted pass if an export has been added within one,
// because that export cannot become a dataset before.
func (p *pass) separate(ctx context.Context) error {
	all, err := p.Volume.Datasets()
	for _, d := range all {
		if err == nil && d.Problem != "" && d.Transfer != nil && d.Transfer.ID == transferID {
			err = p.finish(ctx, d.Path)
		}
	}
	return err
}

func (p *pass) record(ctx context.Context) error {
	return p.command(ctx, dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: p.server}})
}

func (p *pass) walkAll(ctx context.Context, trees []*tree) error {
	ctx, p.fail = context.WithCancelCause(ctx)
	defer p.fail(nil)
	var work sync.WaitGroup
	done := make(chan struct{})
	wait.Go(ctx, &work, func() {
		for wait.AtMost(ctx, time.Second, done) && !wait.Ended(done) {
			var r api.CopyResult
			p.update(func() { r = p.res })
			p.Say(fmt.Sprintf("%d files seen, %d changed, %s read", r.Files, r.Changed, humanize.IBytes(r.ReadBytes)))
		}
	})
	g := group{ctx: ctx, fail: p.fail}
	slots := make(chan struct{}, maxExports)
	for _, t := range trees {
		g.start(slots, func() error { return t.run(ctx) })
	}
	err := g.wait()
	close(done)
	work.Wait()
	return err
}

// group runs functions of which each needs a slot. The first error goes to fail, which ends ctx.
type group struct {
	ctx  context.Context
	fail context.CancelCauseFunc
	work sync.WaitGroup
}

// start waits for a slot, and runs f in the background.
func (g *group) start(slots chan struct{}, f func() error) {
	select {
	case slots <- struct{}{}:
		g.spawn(slots, f)
	case <-g.ctx.Done():
	}
}

// share runs f in the background if there is a slot, and otherwise at once.
func (g *group) share(slots chan struct{}, f func() error) {
	select {
	case slots <- struct{}{}:
		g.spawn(slots, f)
	default:
		if err := f(); err != nil {
			g.fail(err)
		}
	}
}

func (g *group) spawn(slots chan struct{}, f func() error) {
	wait.Go(g.ctx, &g.work, func() {
		defer func() { <-slots }()
		if err := f(); err != nil {
			g.fail(err)
		}
	})
}

func (g *group) wait() error {
	g.work.Wait()
	return context.Cause(g.ctx)
}

func (p *pass) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *pass) changed(path string) {
	p.update(func() {
		p.res.Changed = p.res.Changed + 1
		p.res.Example = path
	})
}

// problem notes that a file is not carried over as it is.
func (p *pass) problem(path, reason string) { p.note(path, reason, false) }

// unread notes that a file could not be read from the predecessor.
func (p *pass) unread(path, why string) {
	p.note(path, "missing or out of date, because "+why, true)
}

func (p *pass) note(path, reason string, unread bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := cmp.Or(p.problems[reason], &api.CopyProblem{Reason: reason, Unread: unread})
	known.Count++
	if len(known.Paths) < maxListed {
		known.Paths = append(known.Paths, path)
	}
	p.problems[reason] = known
}

func (p *pass) warn(format string, args ...any) {
	p.update(func() {
		if text := fmt.Sprintf(format, args...); len(p.res.Warnings) < maxListed && !slices.Contains(p.res.Warnings, text) {
			p.res.Warnings = append(p.res.Warnings, text)
		}
	})
}

var (
	// errChanging means that a file is no longer as it was listed.
	errChanging = errors.New("the file is changing")
	// errWithheld replaces it if the file still looks the same.
	errWithheld = errors.New("the old server lists it, but does not deliver it")
)

// isChanging reports whether err may be due to a change on the predecessor.
func isChanging(err error) bool {
	status, _ := errors.AsType[nfsstatus.Status](err)
	return err == errChanging || (refused(err) && slices.Contains([]nfsstatus.Status{nfsstatus.ErrStale, nfsstatus.ErrNoEnt, nfsstatus.ErrBadCookie, nfsstatus.ErrNotSame}, status))
}

// excuse notes an error that concerns only one file, and returns any other.
func (p *pass) excuse(path string, err error) error {
	switch failed, _ := errors.AsType[*nfsclient.Error](err); {
	case isChanging(err):
		p.update(func() {
			p.res.Changing = p.res.Changing + 1
			p.res.Example = path
		})
	case err == errWithheld || errors.Is(err, nfsclient.ErrEndless):
		p.unread(path, err.Error())
	case !refused(err):
		return err
	case failed.Status == nfsstatus.ErrAccess || failed.Status == nfsstatus.ErrPerm:
		p.unread(path, "the old server denies access; export to the nodes with no_root_squash")
	default:
		p.unread(path, fmt.Sprintf("the old server answers %s with %v", failed.Op, failed.Status))
	}
	return nil
}

// exec repeats an entry while the volume is busy.
func (p *pass) exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	for began := time.Now(); p.mode != counting; {
		if err := p.Exec(ctx, kind, payload); !errors.Is(err, cause.Busy) || time.Since(began) > callTimeout {
			return err
		}
		if !wait.Pause(ctx, 10*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
	return nil
}

func (p *pass) command(ctx context.Context, c dataset.Command) error {
	return p.exec(ctx, volume.EntryDataset, c.Encode())
}

// transferID is that of all passes, so that each continues the transfer of an interrupted one.
const transferID = dataset.CopyID

// maxBatches is the number of an export's batches that may be in the log at once.
const maxBatches = 8

// submission is a part of a batch.
type submission struct {
	changes []snapdiff.Change
	bytes   int
	done    chan error
}

func (s *submission) fits(changes, bytes int) bool {
	return len(s.changes) == 0 || (len(s.changes)+changes <= snapdiff.MaxBatchChanges && s.bytes+bytes <= snapdiff.MaxBatchData+headBytes)
}

// headBytes lets the attributes of a file share a batch with its data.
const headBytes = 4 << 10

// write applies changes in order, and returns when they have taken effect. Those of concurrent
// calls share batches.
func (t *tree) write(ctx context.Context, changes ...snapdiff.Change) error {
	for len(changes) > 0 && t.mode != counting {
		s := &submission{done: make(chan error, 1)}
		for i := range changes {
			size := len(changes[i].Data) + changes[i].Attr.Bytes()
			if !s.fits(1, size) {
				break
			}
			s.changes = changes[:i+1]
			s.bytes = s.bytes + size
		}
		select {
		case t.submissions <- s:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := <-s.done; err != nil {
			return err
		}
		changes = changes[len(s.changes):]
	}
	return nil
}

// flush turns submissions into batches, until there are no more.
func (t *tree) flush(ctx context.Context) {
	for next := <-t.submissions; next != nil; {
		var batch submission
		var waiting []chan error
		for next != nil && batch.fits(len(next.changes), next.bytes) {
			batch.changes = append(batch.changes, next.changes...)
			batch.bytes = batch.bytes + next.bytes
			waiting = append(waiting, next.done)
			select {
			case next = <-t.submissions:
			default:
				next = nil
			}
		}
		err := t.exec(ctx, volume.EntryReceive, (&snapdiff.Batch{Path: t.path, Transfer: transferID, Changes: batch.changes}).Encode())
		for _, done := range waiting {
			done <- err
		}
		if next == nil {
			next = <-t.submissions
		}
	}
}

// finish ends the transfer to an export.
func (p *pass) finish(ctx context.Context, path string) error {
	if err := p.command(ctx, dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: path, ID: transferID}}); err != nil {
		return err
	}
	return p.settle(ctx, path)
}

// settle waits until the volume has freed the files that an export's last pass has left nameless.
func (p *pass) settle(ctx context.Context, path string) error {
	for {
		next := p.Volume.Applied() + 1
		d, err := p.Volume.Dataset(path)
		if err != nil || d.Transfer == nil || !d.Transfer.Finishing {
			return err
		}
		if err := p.Volume.WaitApplied(ctx, next); err != nil {
			return err
		}
	}
}

// run makes the pass over one export.
func (t *tree) run(ctx context.Context) error {
	if err := t.settle(ctx, t.path); err != nil {
		return err
	}
	if err := t.command(ctx, dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: t.path, ID: transferID, Copy: true}}); err != nil {
		return err
	}
	var flushing sync.WaitGroup
	t.submissions = make(chan *submission)
	for range maxBatches {
		wait.Go(ctx, &flushing, func() { t.flush(ctx) })
	}
	err := t.walk(ctx)
	close(t.submissions)
	flushing.Wait()
	if err != nil {
		return err
	}
	return t.finish(ctx, t.path)
}
