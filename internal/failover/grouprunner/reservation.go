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

// disks are the SCSI disks on which this machine has a key (persistent reservations, SPC-3 5.6). A
// machine has one key on a disk, so groups and the pair share it, and take turns.
type disks struct {
	key string
	// persist runs sg_persist.
	persist func(ctx context.Context, device string, args ...string) (string, error)

	// mu is held while a key is registered or others are locked out.
	mu sync.Mutex
	// registrations are pair.Disk.Registration, by the names that devices were given.
	registrations sync.Map
}

// writeExclusive lets all machines read, so that LVM sees the disk, and only the holder write.
const writeExclusive = "--prout-type=1"

// newDisks derives the key from the machine's boot, as machines that were cloned share all else.
func newDisks(boot string) *disks {
	sum := sha256.Sum256([]byte(boot))
	return &disks{key: fmt.Sprintf("%#x", binary.BigEndian.Uint64(sum[:])|1), persist: sgPersist}
}

// Exit codes of sg3_utils.
const (
	sgAttention = 6 // the disk had news, such as that of a lost key, and did nothing else
	sgNoCommand = 9
)

func sgPersist(ctx context.Context, device string, args ...string) (string, error) {
	switch path, err := filepath.EvalSymlinks(device); {
	case err != nil:
		return "", &unableError{fmt.Sprintf("this machine has no disk %s", device)}
	case strings.HasPrefix(filepath.Base(path), "dm-"):
		return "", &unableError{device + " is a device of multipath or LVM: reservations work only on a SCSI disk with one path"}
	}
	const news = 5
	for try := 0; ; try++ {
		code, out, err := run(ctx, agentPath, "sg_persist", append([]string{"--no-inquiry", "--device=" + device}, args...)...)
		switch {
		case errors.Is(err, exec.ErrNotFound):
			return "", &unableError{"there is no sg_persist on this machine: install the package sg3-utils (sg3_utils)"}
		case err != nil || code == 0:
			return out, err
		case code == sgNoCommand:
			return "", &unableError{device + " knows no persistent reservations"}
		case code != sgAttention || try == news:
			return "", fmt.Errorf("sg_persist %s on %s ended with %d: %s", args[1], device, code, lastLine(out))
		}
	}
}

// keyLine is a key in the list of keys, or that of the reservation.
var keyLine = regexp.MustCompile(`(?m)^\s+(?:Key=)?(0x[0-9a-f]+)\s*$`)

// read returns the keys that a question to the disk names.
func (d *disks) read(ctx context.Context, device, question string) ([]string, error) {
	out, err := d.persist(ctx, device, "--in", question)
	var keys []string
	for _, m := range keyLine.FindAllStringSubmatch(out, -1) {
		keys = append(keys, m[1])
	}
	slices.Sort(keys)
	return slices.Compact(keys), err
}

func (d *disks) change(ctx context.Context, device, action string, args ...string) error {
	_, err := d.persist(ctx, device, append([]string{"--out", action, "--param-rk=" + d.key}, args...)...)
	return err
}

// preempt removes another key, and takes its reservation. Writes that the disk has accepted under
// it are aborted, where the disk can do that.
func (d *disks) preempt(ctx context.Context, device, key string) error {
	if d.change(ctx, device, "--preempt-abort", "--param-sark="+key, writeExclusive) == nil {
		return nil
	}
	return d.change(ctx, device, "--preempt", "--param-sark="+key, writeExclusive)
}

// keys reports whether this machine's key is registered, and which others are.
func (d *disks) keys(ctx context.Context, device string) (own bool, others []string, err error) {
	all, err := d.read(ctx, device, "--read-keys")
	own = slices.Contains(all, d.key)
	return own, slices.DeleteFunc(all, func(k string) bool { return k == d.key }), err
}

// register makes sure that this machine has a key on a disk.
func (d *disks) register(ctx context.Context, device string) (pair.Disk, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	own, others, err := d.keys(ctx, device)
	if err == nil && !own {
		d.registrations.Clear() // of all names, as the disk may have several
		_, err = d.persist(ctx, device, "--out", "--register-ignore", "--param-sark="+d.key)
	}
	if err == nil {
		d.registrations.LoadOrStore(device, rand.Text())
	}
	stored, _ := d.registrations.Load(device)
	registration, _ := stored.(string)
	return pair.Disk{Registration: registration, Key: d.key, Others: others}, err
}

var errKeyLost = errors.New("this machine has lost its key on the disk: the other one may have gone on alone")

// lasts returns the other keys, or an error unless a registration of this machine still lasts.
func (d *disks) lasts(ctx context.Context, device, registration string) (others []string, err error) {
	own, others, err := d.keys(ctx, device)
	// In this order, as a registration is forgotten before the key is registered again.
	if now, _ := d.registrations.Load(device); err == nil && (!own || now != registration) {
		return nil, errKeyLost
	}
	return others, err
}

// lockOut removes all other keys, if a registration of this machine lasts. Of two machines that do
// so at once, the disk lets only one.
func (d *disks) lockOut(ctx context.Context, device, registration string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	others, err := d.lasts(ctx, device, registration)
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

// reservation has a disk refuse the writes of all other machines.
type reservation struct {
	disks  *disks
	device string
	may    func() bool
	held   bool // since the group was given here
}

func (r *reservation) holder(ctx context.Context) (string, error) {
	keys, err := r.disks.read(ctx, r.device, "--read-reservation")
	return strings.Join(keys, " "), err
}

func (r *reservation) start(ctx context.Context) error {
	if _, err := r.disks.register(ctx, r.device); err != nil {
		return err
	}
	holder, err := r.holder(ctx)
	switch {
	case err != nil:
	case !r.may():
		err = errors.New("this machine's time for the group is up")
	case holder == "" || holder == r.disks.key:
		err = r.disks.change(ctx, r.device, "--reserve", writeExclusive)
	case r.held:
		// A machine that was suspended with its clock believes that its time still runs.
		err = errors.New("another machine has taken the disk from this one")
	default:
		err = r.disks.preempt(ctx, r.device, holder)
	}
	r.held = r.held || err == nil
	return err
}

func (r *reservation) stop(ctx context.Context) error {
	if holder, err := r.holder(ctx); err != nil || holder != r.disks.key {
		return err
	}
	return r.disks.change(ctx, r.device, "--release", writeExclusive)
}

func (r *reservation) check(ctx context.Context) (condition, error) {
	holder, err := r.holder(ctx)
	switch {
	case err != nil:
		// Whoever is next takes the reservation, so it must not keep a group on a machine that has
		// lost its way to the disk.
		return down, err
	case holder != r.disks.key:
		return down, errors.New("the disk is not reserved for this machine")
	}
	r.held = true
	return up, nil
}

func (*reservation) limit(string) time.Duration { return config.DefaultResourceTimeout }
