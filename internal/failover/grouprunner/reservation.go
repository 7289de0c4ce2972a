package grouprunner

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
)

// disks manages the SCSI disks on which this machine has a key (persistent reservations, SPC-3
// 5.6). A machine has one key per disk, so groups and pair fencing share the key, and their access
// is serialized.
type disks struct {
	key string
	// persist runs sg_persist.
	persist func(ctx context.Context, device string, args ...string) (string, error)

	// mu is held while a key is registered or other machines are locked out.
	mu sync.Mutex
	// registrations holds pair.Disk.Registration, keyed by the configured device name.
	registrations sync.Map
}

// writeExclusive is the reservation type that lets only the holder write. All machines may read, so
// that LVM sees the disk.
const writeExclusive = "--prout-type=1"

// newDisks derives the key from the machine's boot ID, because cloned machines share all other
// identifiers.
func newDisks(boot string) *disks {
	sum := sha256.Sum256([]byte(boot))
	key := binary.BigEndian.Uint64(sum[:]) | 1 // to a disk, 0 means no key
	return &disks{key: fmt.Sprintf("%#x", key), persist: sgPersist}
}

// Exit codes of sg3_utils.
const (
	sgAttention = 6 // unit attention: the disk reported an event, such as a lost key, instead of executing the command
	sgNoCommand = 9
)

// sgPersist runs sg_persist on a disk, and repeats it after a unit attention. args starts with the
// direction (--in or --out) and the action.
func sgPersist(ctx context.Context, device string, args ...string) (string, error) {
	path, err := filepath.EvalSymlinks(device)
	switch {
	case err != nil:
		return "", &unableError{fmt.Sprintf("disk %s not found on this node", device)}
	case strings.HasPrefix(filepath.Base(path), "dm-"):
		return "", &unableError{device + " is a multipath or LVM device; reservations require a single-path SCSI disk"}
	}

	const maxRetries = 5
	allArgs := append([]string{"--no-inquiry", "--device=" + device}, args...)
	for retries := 0; ; retries++ {
		code, out, err := run(ctx, agentEnv, "sg_persist", allArgs...)
		switch {
		case errors.Is(err, exec.ErrNotFound):
			return "", &unableError{
				"sg_persist is not installed on this node; install the sg3-utils (sg3_utils) package",
			}
		case err != nil || code == 0:
			return out, err
		case code == sgNoCommand:
			return "", &unableError{device + " does not support persistent reservations"}
		case code == sgAttention && retries < maxRetries:
			continue
		default:
			return "", exitError("sg_persist "+args[1]+" on "+device, code, out)
		}
	}
}

// keyLine matches a registered key or the reservation's key.
var keyLine = regexp.MustCompile(`(?m)^\s+(?:Key=)?(0x[0-9a-f]+)\s*$`)

// read returns the keys in the disk's response to a query, sorted and without duplicates. query is
// an option of sg_persist, such as --read-keys.
func (d *disks) read(ctx context.Context, device, query string) ([]string, error) {
	out, err := d.persist(ctx, device, "--in", query)
	var keys []string
	for _, match := range keyLine.FindAllStringSubmatch(out, -1) {
		keys = append(keys, match[1])
	}
	slices.Sort(keys)
	return slices.Compact(keys), err
}

// change runs an action that changes a disk's keys or reservation, under this machine's key.
func (d *disks) change(ctx context.Context, device, action string, args ...string) error {
	_, err := d.persist(ctx, device, append([]string{"--out", action, "--param-rk=" + d.key}, args...)...)
	return err
}

// preempt removes another machine's key and takes over its reservation. If the disk supports it,
// writes that were accepted under that key are aborted.
func (d *disks) preempt(ctx context.Context, device, key string) error {
	if err := d.change(ctx, device, "--preempt-abort", "--param-sark="+key, writeExclusive); err == nil {
		return nil
	}
	return d.change(ctx, device, "--preempt", "--param-sark="+key, writeExclusive)
}

// keys reports whether this machine's key is registered, and returns the other registered keys.
func (d *disks) keys(ctx context.Context, device string) (own bool, others []string, err error) {
	all, err := d.read(ctx, device, "--read-keys")
	own = slices.Contains(all, d.key)
	others = slices.DeleteFunc(all, func(key string) bool { return key == d.key })
	return own, others, err
}

// register ensures that this machine has a key on a disk. The result is meaningful even if there is
// an error.
func (d *disks) register(ctx context.Context, device string) (pair.Disk, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	own, others, err := d.keys(ctx, device)
	if err == nil && !own {
		// Every entry is cleared, because the disk may be configured under several names.
		d.registrations.Clear()
		_, err = d.persist(ctx, device, "--out", "--register-ignore", "--param-sark="+d.key)
	}
	if err == nil {
		// A registration is a random name for one unbroken period in which the key is on the disk.
		d.registrations.LoadOrStore(device, rand.Text())
	}

	// After an error, this is the earlier registration, unless the key is known to be lost.
	stored, _ := d.registrations.Load(device)
	registration, _ := stored.(string)
	return pair.Disk{Registration: registration, Key: d.key, Others: others}, err
}

var errKeyLost = errors.New("this node has lost its key on the disk, so the other node may have continued alone")

// checkRegistration returns the other machines' keys on a disk. registration is a value that
// register has returned. The error is errKeyLost if this machine's key has been removed since then,
// even if it is registered again now.
func (d *disks) checkRegistration(ctx context.Context, device, registration string) (others []string, err error) {
	own, others, err := d.keys(ctx, device)
	if err != nil {
		return others, err
	}

	// Load the registration after reading the keys, because register clears it before registering
	// the key again.
	current, _ := d.registrations.Load(device)
	if !own || current != registration {
		return nil, errKeyLost
	}
	return others, nil
}

// lockOut removes all other keys if this machine's registration is still valid. If two machines try
// this at the same time, the disk lets only one succeed.
func (d *disks) lockOut(ctx context.Context, device, registration string) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	others, err := d.checkRegistration(ctx, device, registration)
	if err != nil {
		return err
	}
	for _, key := range others {
		if err := d.preempt(ctx, device, key); err != nil {
			return err
		}
	}
	return nil
}

// reservation makes a disk reject writes from all other machines.
type reservation struct {
	disks        *disks
	device       string
	mayRun       func() bool
	everReserved bool // reserved at some point since the group was assigned here
}

// holder returns the key that holds the reservation, or "" if the disk is not reserved.
func (r *reservation) holder(ctx context.Context) (string, error) {
	keys, err := r.disks.read(ctx, r.device, "--read-reservation")
	return strings.Join(keys, " "), err
}

// start reserves the disk for this machine, and takes the reservation from a former holder.
func (r *reservation) start(ctx context.Context) error {
	if _, err := r.disks.register(ctx, r.device); err != nil {
		return err
	}
	holder, err := r.holder(ctx)
	if err != nil {
		return err
	}
	// The calls above may have taken long, and by now the reservation may be a successor's.
	if !r.mayRun() {
		return errors.New("this node's lease on the group has expired")
	}

	switch {
	case holder == "" || holder == r.disks.key:
		err = r.disks.change(ctx, r.device, "--reserve", writeExclusive)
	case r.everReserved:
		// A machine whose clock stopped while it was suspended believes that its lease is still
		// valid, so it must not take the reservation back.
		err = errors.New("another node has preempted this node's reservation")
	default:
		err = r.disks.preempt(ctx, r.device, holder)
	}
	if err != nil {
		return err
	}

	r.everReserved = true
	return nil
}

func (r *reservation) stop(ctx context.Context) error {
	holder, err := r.holder(ctx)
	if err != nil {
		return err
	}
	if holder != r.disks.key {
		return nil
	}
	return r.disks.change(ctx, r.device, "--release", writeExclusive)
}

func (r *reservation) check(ctx context.Context) (condition, error) {
	holder, err := r.holder(ctx)
	switch {
	case err != nil:
		// Report down, so that a machine that has lost its path to the disk can still release the
		// group. The next holder preempts the reservation anyway.
		return down, err
	case holder != r.disks.key:
		return down, errors.New("the disk is not reserved for this node")
	}

	r.everReserved = true
	return up, nil
}

func (*reservation) limit(string) time.Duration { return config.DefaultResourceTimeout }
