package drill

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// Client is the part of an NFS client that a drill needs. Its methods match those of
// nfsclient.Client.
type Client interface {
	Root() nfsclient.Handle
	GetAttr(ctx context.Context, h nfsclient.Handle) (nfsclient.Attr, error)
	// OpenFile is like Open, but returns a file that supports locking.
	OpenFile(ctx context.Context, dir nfsclient.Handle, name string, options nfsclient.OpenOptions) (File, error)
	Remove(ctx context.Context, dir nfsclient.Handle, name string) error
	Stats() nfsclient.Stats
	Close(ctx context.Context) error
}

// File is an open file with byte-range locks. It is implemented by *nfsclient.V4File.
type File interface {
	nfsclient.File
	// Lock takes a byte-range lock for owner, a name local to this client. It returns
	// nfsstatus.ErrDenied if another owner holds a conflicting lock.
	Lock(ctx context.Context, owner string, typ nfsclient.LockType, off, length uint64) error
	// TestLock returns nil if owner could take the lock, and nfsstatus.ErrDenied if not. It changes
	// nothing.
	TestLock(ctx context.Context, owner string, typ nfsclient.LockType, off, length uint64) error
	// Unlock releases a range.
	Unlock(ctx context.Context, owner string, off, length uint64) error
}

// Config describes a drill.
type Config struct {
	// Address is the host:port at which clients mount the volume, and Export is the path that they
	// mount.
	Address, Export string
	// Volume is the volume's name, and NFS4Root is its NFSv4 root, if it has one. They are used
	// only for a temporary export, and for the commands that errors suggest.
	Volume, NFS4Root string
	// From is the client's source address. If it is zero, the kernel chooses one. When the drill
	// runs on a node, From must be the node's own address; otherwise the kernel would choose the
	// volume's address, which moves to another node.
	From netip.Addr
	// Moves are executed one after the other.
	Moves []Move
	// SteadyTime is how long the client writes before, between and after the moves. Default 2 s.
	SteadyTime time.Duration
	// Timeout is how long one request may take before the drill fails; real clients wait forever.
	// Default 60 s plus Slack.
	Timeout time.Duration
	// Slack is how much longer than by default a change of leader may take (pace.Meter.Slack).
	Slack time.Duration
	// Mount connects to the server. If it is nil, NFSv4.1 over TCP is used.
	Mount func(ctx context.Context, cfg nfsclient.Config) (Client, error)
	// Note, if not nil, is called with a description of each step before it starts.
	Note func(text string)
	// Record, if not nil, is called after a passed drill to tell the cluster.
	Record func(ctx context.Context) (api.Change, error)

	// chosenClients are those of the export, if SetTarget has chosen it.
	chosenClients []config.Client
}

// Move moves the volume. It returns the old and the new node once the new node is serving.
type Move func(ctx context.Context) (from, to string, err error)

// Defaults of Config.
const (
	defaultSteadyTime = 2 * time.Second
	defaultTimeout    = time.Minute
	mountTimeout      = 15 * time.Second
	cleanupTimeout    = 10 * time.Second
)

func (cfg *Config) setDefaults() {
	if cfg.SteadyTime <= 0 {
		cfg.SteadyTime = defaultSteadyTime
	}
	if cfg.Timeout <= 0 {
		cfg.Timeout = defaultTimeout + cfg.Slack
	}
	if cfg.Mount == nil {
		cfg.Mount = mountV4
	}
	if cfg.Note == nil {
		cfg.Note = func(string) {}
	}
}

func addFailure(result *api.DrillResult, format string, args ...any) {
	result.Failures = append(result.Failures, fmt.Sprintf(format, args...))
}

// Run executes a drill. An error means that the drill could not take place, or that ctx ended, in
// which case the volume may have moved. Failures during the drill are reported in the result's
// Failures.
func Run(ctx context.Context, cfg Config) (api.DrillResult, error) {
	cfg.setDefaults()

	result := api.DrillResult{Address: cfg.Address, Export: cfg.Export}
	cfg.Note("mounting " + cfg.Export + " of " + cfg.Address)
	probe, err := newProbe(ctx, &cfg)
	if err != nil {
		return result, err
	}
	err = rehearse(ctx, &cfg, probe, &result)

	// Clean up even after an interrupt, so that no file or lock is left behind.
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout+cfg.Slack)
	defer cancel()
	if cleanErr := probe.close(cleanup); cleanErr != nil {
		if err != nil {
			cleanErr = fmt.Errorf("the file %s may remain in the export: %w", probe.name, cleanErr)
			return result, errors.Join(err, cleanErr)
		}
		addFailure(&result, "clean up: %v", cleanErr)
	}

	if err == nil && result.OK() && cfg.Record != nil {
		if _, recordErr := cfg.Record(ctx); recordErr != nil {
			result.Warnings = []string{fmt.Sprintf("the drill was not recorded for the checklist: %v", recordErr)}
		}
	}
	return result, err
}

// Connect mounts the export as the user that a drill writes as, for other work than a drill. If the
// drill could not write there, Connect fails with the same advice as Run. Each request of the
// client is limited to cfg.Timeout.
func Connect(ctx context.Context, cfg Config) (*nfsclient.V4, error) {
	cfg.setDefaults()
	probe, err := newProbe(ctx, &cfg)
	if err != nil {
		return nil, err
	}

	// The probe's file must be removed even after an interrupt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), mountTimeout+cfg.Slack)
	defer cancel()
	if err := probe.close(ctx); err != nil {
		return nil, fmt.Errorf("clean up: %w", err)
	}

	auth, err := probe.credentials(ctx, &cfg)
	if err != nil {
		return nil, err
	}
	return nfsclient.MountV4(ctx, nfsclient.Config{
		Address:     cfg.Address,
		From:        cfg.From,
		Export:      cfg.Export,
		Auth:        auth,
		CallTimeout: cfg.Timeout,
	})
}

// rehearse writes, moves the volume, and verifies the data at the end. It records measurements and
// failures in result. It returns an error only if the first move fails or ctx ends.
func rehearse(ctx context.Context, cfg *Config, probe *probe, result *api.DrillResult) error {
	probe.start(ctx, cfg.Timeout)
	cfg.Note("writing")
	stopped := probe.runFor(ctx, cfg.SteadyTime)

	for i, move := range cfg.Moves {
		if stopped {
			break
		}

		cfg.Note("moving the volume")
		begin := time.Now()
		from, to, err := move(ctx)
		took := time.Since(begin)
		if err != nil {
			nothingHappened := i == 0 && len(probe.failures()) == 0
			if nothingHappened {
				_ = probe.stop()
				return fmt.Errorf("move the volume: %w", err)
			}
			addFailure(result, "move the volume: %v", err)
			break
		}

		cfg.Note(fmt.Sprintf("%s is the leader, continuing to write", to))
		stopped = probe.runFor(ctx, cfg.SteadyTime)
		outage := probe.acks.LongestGap(begin, time.Now())
		result.Outages = append(result.Outages, api.DrillOutage{
			From:     from,
			To:       to,
			MoveMS:   millis(took),
			OutageMS: millis(outage),
		})
		if !stopped {
			probe.testLock(ctx)
		}
	}

	if err := probe.stop(); err != nil {
		addFailure(result, "%v", err)
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("the drill was interrupted: %w", err)
	}

	cfg.Note("reading back")
	probe.verify(ctx, cfg.Timeout)

	result.Failures = append(result.Failures, probe.failures()...)
	result.Writes = probe.ackedWrites()
	result.TypicalMS = millis(probe.acks.median())
	result.Reconnects = probe.client.Stats().Reconnects
	if lost := probe.client.Stats().LostState; lost > 0 {
		addFailure(result, "the server reported %d times that it lost the client's state", lost)
	}
	return nil
}

func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

type v4Client struct{ *nfsclient.V4 }

// OpenFile returns a nil File on error, rather than an interface that holds a nil *V4File.
func (c v4Client) OpenFile(
	ctx context.Context, dir nfsclient.Handle, name string, options nfsclient.OpenOptions,
) (File, error) {
	f, err := c.V4.OpenFile(ctx, dir, name, options)
	if err != nil {
		return nil, err
	}
	return f, nil
}

func mountV4(ctx context.Context, cfg nfsclient.Config) (Client, error) {
	c, err := nfsclient.MountV4(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return v4Client{V4: c}, nil
}

// sourceAddr returns the client address that the server sees.
func sourceAddr(ctx context.Context, cfg *Config) string {
	if cfg.From.IsValid() {
		return cfg.From.String()
	}

	from, err := platform.SourceAddr(ctx, cfg.Address)
	if err != nil {
		return "this machine"
	}
	return from.String()
}

// explainMount adds advice for the administrator to a mount error.
func explainMount(ctx context.Context, cfg *Config, err error) error {
	var status nfsstatus.Status
	hasStatus := errors.As(err, &status)
	// To an NFSv4 client, an export that does not admit it may seem not to exist.
	forbidden := status == nfsstatus.ErrNoEnt || status == nfsstatus.ErrAccess || status == nfsstatus.ErrPerm
	nfsDenied := hasStatus && forbidden
	var reply *rpc.ReplyError
	rpcDenied := errors.As(err, &reply) && reply.Denied

	switch {
	case hasStatus && status == nfsstatus.ErrWrongSec:
		return fmt.Errorf("export %s demands Kerberos or TLS of %s, but %s (%w)",
			cfg.Export, sourceAddr(ctx, cfg), plainOnlyAdvice, err)
	case rpcDenied || nfsDenied:
		rootHint := ""
		if os.Geteuid() != 0 {
			rootHint = " An export without the option insecure admits only root."
		}
		from := sourceAddr(ctx, cfg)
		return fmt.Errorf("the drill connects from %s, which may not mount %s: "+
			"allow it (`holdfast export set %s %s --add-client '%s:rw'`), choose another export with --export, "+
			"or run the drill on a client.%s (%w)",
			from, cfg.Export, cfg.Volume, path.Join(cfg.NFS4Root, cfg.Export), from, rootHint, err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the NFS server at %s is not responding: check `holdfast status`, "+
			"and check that this machine can reach that address: %w", cfg.Address, err)
	}
	return err
}
