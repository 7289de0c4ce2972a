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
	"holdfast/internal/base/memory"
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
	maxExports       = 8
	maxDirs          = 32
	maxFiles         = 256 // most of them wait for the log
	maxCalls         = 64
	maxBufferedBytes = 32 << 20
	maxLinked        = 1 << 20 // files of which only some names have been seen
	maxListed        = 1000    // paths of a problem
	maxDirEntries    = 1 << 26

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

// Run makes a pass. A volume must have only one at a time. If the pass continues one that was
// interrupted, the result counts the work of both.
func Run(ctx context.Context, cfg Config, request api.CopyRequest) (result api.CopyResult, err error) {
	if request.DryRun {
		return cfg.run(ctx, request, counting)
	}

	result, err = cfg.interruptedWork()
	if err != nil {
		return result, err
	}

	pruned := false
	restarts := 0
	for {
		earlier := result
		result, err = cfg.run(ctx, request, copying)
		addWork(&result, &earlier)

		if lostSession(err) && restarts < maxRestarts {
			restarts++
			continue
		}
		if !errors.Is(err, cause.NoSpace) {
			return result, err
		}
		if pruned {
			return result, fmt.Errorf("%w. What has been copied is kept: make room, and run the command again", err)
		}

		// What the predecessor no longer has may be taking the space.
		pruned = true
		removed, pruneErr := cfg.run(ctx, request, pruning)
		addWork(&result, &removed)
		if pruneErr != nil && !errors.Is(pruneErr, cause.NoSpace) {
			return result, pruneErr
		}
	}
}

// interruptedWork returns what an interrupted pass has stored.
func (c Config) interruptedWork() (work api.CopyResult, err error) {
	all, err := c.Volume.Datasets()
	for _, info := range all {
		if info.Transfer != nil && info.Transfer.ID == transferID {
			work.Changed += info.Transfer.Files
			work.ReadBytes += info.Transfer.Bytes
			work.WrittenBytes += info.Transfer.Bytes
		}
	}
	return work, err
}

// addWork adds the work of another attempt to the result of a pass.
func addWork(result, attempt *api.CopyResult) {
	result.Changed += attempt.Changed
	result.ReadBytes += attempt.ReadBytes
	result.WrittenBytes += attempt.WrittenBytes
	result.Took += attempt.Took
	result.Example = cmp.Or(result.Example, attempt.Example)
}

// lostSession reports whether err concerns the NFSv4 session rather than a file.
func lostSession(err error) bool {
	failed, ok := errors.AsType[*nfsclient.Error](err)
	if !ok {
		return false
	}
	return failed.Op == "SEQUENCE" || failed.Op == "COMPOUND"
}

// pass is one walk over all exports.
type pass struct {
	Config
	mode      mode
	oldServer *nfsclient.Server
	server    predecessor.Server
	// exported has the paths of the exports (true), and of the directories above them (false).
	exported            map[string]bool
	fail                context.CancelCauseFunc
	rate                *rate.Limiter
	dirSlots, fileSlots chan struct{}
	bufferBudget        *semaphore.Weighted

	mu          sync.Mutex // guards the rest, and server.Change
	result      api.CopyResult
	problems    map[string]*api.CopyProblem
	linked      map[linkKey]linkState
	newestCtime int64 // the latest ctime so far, which the predecessor's clock has passed
}

// run makes one attempt at a pass, in a session of its own.
func (c Config) run(ctx context.Context, request api.CopyRequest, passMode mode) (api.CopyResult, error) {
	began := time.Now()
	// Each byte is held twice: in the predecessor's reply and in the log entry.
	plan := memory.From(ctx)
	bufferBytes := max(plan.Scale(maxBufferedBytes), 2*chunkBytes)
	release, err := plan.Reserve(ctx, memory.Copier, 2*bufferBytes)
	if err != nil {
		return api.CopyResult{}, err
	}
	defer release()

	current := c.newPass(request, passMode, bufferBytes)

	recorded := c.Volume.Predecessor()
	if recorded.In(predecessor.Copying) || recorded.In(predecessor.Withdrawn) {
		// The handles that are stored already refer to these exports by their positions.
		current.server.Exports = slices.Clone(recorded.Exports)
		current.server.Change = recorded.Change
	} else if recorded != nil {
		return current.result, api.Errorf(http.StatusConflict,
			"the switch is complete, or the old handles are retired, so nothing more is copied")
	}

	if err := current.connect(ctx, request.From); err != nil {
		return current.result, err
	}
	defer current.oldServer.Close()

	if err := current.finishBlockingTransfers(ctx); err != nil {
		return current.result, err
	}
	err = current.copyExports(ctx, request.Strict)
	if errors.Is(err, nfsclient.ErrNoAnswer) {
		err = fmt.Errorf("%s: %w. Run the command again to continue", request.From, err)
	}

	current.result.Took = time.Since(began)
	current.result.Problems = current.sortedProblems()
	return current.result, err
}

func (c Config) newPass(request api.CopyRequest, passMode mode, bufferBytes int) *pass {
	limiter := rate.NewLimiter(rate.Inf, chunkBytes)
	if request.Rate > 0 {
		limiter.SetLimit(rate.Limit(request.Rate))
	}

	return &pass{
		Config:       c,
		mode:         passMode,
		server:       predecessor.Server{Name: request.From},
		exported:     map[string]bool{},
		rate:         limiter,
		dirSlots:     make(chan struct{}, maxDirs),
		fileSlots:    make(chan struct{}, maxFiles),
		bufferBudget: semaphore.NewWeighted(int64(bufferBytes)),
		problems:     map[string]*api.CopyProblem{},
		linked:       map[linkKey]linkState{},
	}
}

// connect sets p.oldServer, and notes what the predecessor says about itself. from may lack a port.
func (p *pass) connect(ctx context.Context, from string) (err error) {
	address := from
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), nfsclient.DefaultPort)
	}

	p.oldServer, err = p.Connect(ctx, nfsclient.Config{
		Address:      address,
		Slots:        maxCalls,
		DialTimeout:  5 * time.Second,
		ReplyTimeout: callTimeout / 2,
		CallTimeout:  callTimeout,
	})
	if err != nil {
		return api.Errorf(http.StatusBadGateway,
			"the old server %s cannot be read: %v. It must be running, and accept connections from all data nodes",
			from, err)
	}

	p.server.Scope = p.oldServer.Scope
	p.result.Versions = p.oldServer.Versions
	p.result.Lease = p.oldServer.Lease
	p.result.Source = p.oldServer.Source
	p.result.Mounts = p.oldServer.Mounts
	return nil
}

// copyExports finds the exports on the predecessor, and walks them. With strict, it fails if the
// predecessor no longer offers an export in a way that an earlier pass has found.
func (p *pass) copyExports(ctx context.Context, strict bool) error {
	trees, err := p.survey(ctx, strict)
	if err != nil {
		return err
	}

	// This also waits for the entries of an interrupted pass.
	if err := p.storePredecessor(ctx); err != nil {
		return err
	}

	// An open transfer holds the counts that the next leader adds to its result, so none is
	// finished while an export is still being walked.
	if err := p.walkAll(ctx, trees); err != nil {
		// The cause may be a lack of space, which the complete exports can still give back. If that
		// fails too, the next pass finishes them.
		_ = p.finishWalked(ctx, trees)
		return err
	}
	if err := p.finishWalked(ctx, trees); err != nil {
		return err
	}

	// The walk may have raised p.server.Change.
	return p.storePredecessor(ctx)
}

// sortedProblems returns the problems of the pass in a stable order.
func (p *pass) sortedProblems() []api.CopyProblem {
	sorted := []api.CopyProblem{}
	for _, reason := range slices.Sorted(maps.Keys(p.problems)) {
		problem := p.problems[reason]
		slices.Sort(problem.Paths)
		sorted = append(sorted, *problem)
	}
	return sorted
}

// finishBlockingTransfers ends each transfer of an interrupted pass within whose export another
// export has since been added. The new export cannot become a dataset of its own while that
// transfer is open.
func (p *pass) finishBlockingTransfers(ctx context.Context) error {
	all, err := p.Volume.Datasets()
	if err != nil {
		return err
	}

	for _, info := range all {
		// A dataset has a Problem if an export within it could not be split off.
		interrupted := info.Transfer != nil && info.Transfer.ID == transferID
		if !interrupted || info.Problem == "" {
			continue
		}
		if err := p.finish(ctx, info.Path); err != nil {
			return err
		}
	}
	return nil
}

// storePredecessor stores the description of the predecessor in the volume.
func (p *pass) storePredecessor(ctx context.Context) error {
	return p.command(ctx, dataset.Command{SetPredecessor: &dataset.SetPredecessor{Server: p.server}})
}

// walkAll walks the exports concurrently. The first error stops them all.
func (p *pass) walkAll(ctx context.Context, trees []*tree) error {
	ctx, p.fail = context.WithCancelCause(ctx)
	defer p.fail(nil)

	var reporting sync.WaitGroup
	done := make(chan struct{})
	wait.Go(ctx, &reporting, func() { p.reportProgress(ctx, done) })

	walks := group{ctx: ctx, fail: p.fail}
	slots := make(chan struct{}, maxExports)
	for _, export := range trees {
		walks.start(slots, func() error { return export.run(ctx) })
	}
	err := walks.wait()

	close(done)
	reporting.Wait()
	return err
}

// finishWalked ends the transfers of the exports whose walks are complete.
func (p *pass) finishWalked(ctx context.Context, trees []*tree) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	finishing := group{ctx: ctx, fail: fail}
	slots := make(chan struct{}, maxExports)
	for _, export := range trees {
		if export.walked {
			finishing.start(slots, func() error { return p.finish(ctx, export.path) })
		}
	}
	return finishing.wait()
}

// reportProgress reports the totals every second, until done is closed.
func (p *pass) reportProgress(ctx context.Context, done chan struct{}) {
	for wait.AtMost(ctx, time.Second, done) && !wait.Ended(done) {
		var totals api.CopyResult
		p.withLock(func() { totals = p.result })
		p.Say(fmt.Sprintf("%d files seen, %d changed, %s read",
			totals.Files, totals.Changed, humanize.IBytes(totals.ReadBytes)))
	}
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

// startOrRun runs f in the background if there is a slot, and otherwise in the calling goroutine.
// Unlike start, it cannot deadlock if the caller holds a slot itself.
func (g *group) startOrRun(slots chan struct{}, f func() error) {
	select {
	case slots <- struct{}{}:
		g.spawn(slots, f)
	default:
		if err := f(); err != nil {
			g.fail(err)
		}
	}
}

// spawn runs f in the background, and then frees the slot that the caller has taken.
func (g *group) spawn(slots chan struct{}, f func() error) {
	wait.Go(g.ctx, &g.work, func() {
		defer func() { <-slots }()
		if err := f(); err != nil {
			g.fail(err)
		}
	})
}

// wait waits for all functions, and returns the error that has ended ctx, if any.
func (g *group) wait() error {
	g.work.Wait()
	return context.Cause(g.ctx)
}

// withLock calls f with p.mu held.
func (p *pass) withLock(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

// noteChange counts a path that differs between the predecessor and the volume.
func (p *pass) noteChange(path string) {
	p.withLock(func() {
		p.result.Changed++
		p.result.Example = path
	})
}

// noteProblem notes that a file is not carried over as it is.
func (p *pass) noteProblem(path, reason string) { p.note(path, reason, false /* unread */) }

// noteUnread notes that a file could not be read from the predecessor.
func (p *pass) noteUnread(path, why string) {
	p.note(path, "missing or out of date, because "+why, true /* unread */)
}

// note adds a path to the problem with the given reason. unread means that the file could not be
// read, rather than that it cannot be stored as it is.
func (p *pass) note(path, reason string, unread bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	problem := p.problems[reason]
	if problem == nil {
		problem = &api.CopyProblem{Reason: reason, Unread: unread}
		p.problems[reason] = problem
	}

	problem.Count++
	if len(problem.Paths) < maxListed {
		problem.Paths = append(problem.Paths, path)
	}
}

// warn adds a warning to the result, unless that has it already.
func (p *pass) warn(format string, args ...any) {
	p.withLock(func() {
		text := fmt.Sprintf(format, args...)
		if len(p.result.Warnings) < maxListed && !slices.Contains(p.result.Warnings, text) {
			p.result.Warnings = append(p.result.Warnings, text)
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
	if !isRefusal(err) {
		return err == errChanging
	}

	status, _ := errors.AsType[nfsstatus.Status](err)
	switch status {
	case nfsstatus.ErrStale, nfsstatus.ErrNoEnt, nfsstatus.ErrBadCookie, nfsstatus.ErrNotSame:
		return true
	}
	return false
}

// excuse puts an error that concerns only one file in the result and returns nil, so that the pass
// goes on. It returns any other error, which ends the pass.
func (p *pass) excuse(path string, err error) error {
	failed, _ := errors.AsType[*nfsclient.Error](err)
	switch {
	case isChanging(err):
		p.withLock(func() {
			p.result.Changing++
			p.result.Example = path
		})
	case err == errWithheld || errors.Is(err, nfsclient.ErrEndless):
		p.noteUnread(path, err.Error())
	case !isRefusal(err):
		return err
	case failed.Status == nfsstatus.ErrAccess || failed.Status == nfsstatus.ErrPerm:
		p.noteUnread(path, "the old server denies access; export to the nodes with no_root_squash")
	default:
		p.noteUnread(path, fmt.Sprintf("the old server answers %s with %v", failed.Op, failed.Status))
	}
	return nil
}

// exec repeats an entry while the volume is busy. It does nothing in a dry run.
func (p *pass) exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	if p.mode == counting {
		return nil
	}

	began := time.Now()
	for {
		err := p.Exec(ctx, kind, payload)
		if !errors.Is(err, cause.Busy) || time.Since(began) > callTimeout {
			return err
		}
		if !wait.Pause(ctx, 10*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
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

// fits reports whether s can grow by that much and still be one batch. An empty one takes anything.
func (s *submission) fits(changes, bytes int) bool {
	if len(s.changes) == 0 {
		return true
	}
	return len(s.changes)+changes <= snapdiff.MaxBatchChanges && s.bytes+bytes <= snapdiff.MaxBatchData+headBytes
}

// newSubmission returns a submission of as many of the first changes as fit into a batch.
func newSubmission(changes []snapdiff.Change) *submission {
	part := &submission{done: make(chan error, 1)}
	for i := range changes {
		size := len(changes[i].Data) + changes[i].Attr.Bytes()
		if !part.fits(1, size) {
			break
		}
		part.changes = changes[:i+1]
		part.bytes += size
	}
	return part
}

// headBytes lets the attributes of a file share a batch with its data.
const headBytes = 4 << 10

// write applies changes in order, and returns when they have taken effect. Those of concurrent
// calls share batches.
func (t *tree) write(ctx context.Context, changes ...snapdiff.Change) error {
	if t.mode == counting {
		return nil
	}

	for len(changes) > 0 {
		part := newSubmission(changes)
		select {
		case t.submissions <- part:
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		if err := <-part.done; err != nil {
			return err
		}
		changes = changes[len(part.changes):]
	}
	return nil
}

// flush merges submissions into batches, proposes those, and sends the outcome to each submission's
// done channel. It returns when t.submissions is closed.
func (t *tree) flush(ctx context.Context) {
	next := <-t.submissions
	for next != nil {
		// A batch takes the submissions that are ready, and waits for no others.
		var merged submission
		var waiting []chan error
		for next != nil && merged.fits(len(next.changes), next.bytes) {
			merged.changes = append(merged.changes, next.changes...)
			merged.bytes += next.bytes
			waiting = append(waiting, next.done)
			select {
			case next = <-t.submissions:
			default:
				next = nil
			}
		}

		batch := &snapdiff.Batch{Path: t.path, Transfer: transferID, Changes: merged.changes}
		err := t.exec(ctx, volume.EntryReceive, batch.Encode())
		for _, done := range waiting {
			done <- err
		}

		// A submission that did not fit starts the next batch.
		if next == nil {
			next = <-t.submissions
		}
	}
}

// finish ends the transfer to an export.
func (p *pass) finish(ctx context.Context, path string) error {
	finish := &dataset.FinishTransfer{Path: path, ID: transferID}
	if err := p.command(ctx, dataset.Command{FinishTransfer: finish}); err != nil {
		return err
	}
	return p.settle(ctx, path)
}

// settle waits until the volume has freed the files that an export's last pass has left nameless.
func (p *pass) settle(ctx context.Context, path string) error {
	for {
		// The index is read first, so that an entry that is applied during the check is not missed.
		next := p.Volume.Applied() + 1
		info, err := p.Volume.Dataset(path)
		if err != nil {
			return err
		}
		if info.Transfer == nil || !info.Transfer.Finishing {
			return nil
		}

		if err := p.Volume.WaitApplied(ctx, next); err != nil {
			return err
		}
	}
}

// run makes the pass over one export, and leaves its transfer open.
func (t *tree) run(ctx context.Context) error {
	if err := t.settle(ctx, t.path); err != nil {
		return err
	}
	begin := &dataset.BeginTransfer{Path: t.path, ID: transferID, Copy: true}
	if err := t.command(ctx, dataset.Command{BeginTransfer: begin}); err != nil {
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
	t.walked = err == nil
	return err
}
