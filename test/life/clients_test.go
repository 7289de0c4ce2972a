package life

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// There are two NFS clients. The auditor may always read and write, and checks the files. The
// guest's access is what the administrator keeps changing.

var clientActions = []action{
	{name: "write a file", weight: 10, do: writeFile},
	{name: "read the files", weight: 6, do: readFiles},
	{name: "hold a lock", weight: 3, do: holdLock},
	{name: "try as the guest", weight: 8, do: tryAsGuest},
}

// access is what the guest may do with an export.
type access string

const (
	noAccess  access = "none"
	readOnly  access = "ro"
	readWrite access = "rw"
	onlyTLS   access = "rw,xprtsec=mtls"
)

const (
	guestAddress = "10.0.0.201"
	// nodesAndAuditor lists the clients that every export admits. A drill runs on a node.
	nodesAndAuditor = "10.0.0.0/25:rw,no_root_squash,insecure 10.0.0.200:rw,no_root_squash,insecure"
	// filesDir is the directory in each export that holds the auditor's files.
	filesDir = "files"
	// clientTimeout is how long a client waits for a volume that is not being served.
	clientTimeout = 3 * time.Second
)

// clientFlags returns the flags for the whole client list of an export.
func clientFlags(guest access) (flags []string) {
	clients := strings.Fields(nodesAndAuditor)
	if guest != noAccess {
		clients = append(clients, guestAddress+":"+string(guest)+",no_root_squash,insecure")
	}

	for _, entry := range clients {
		flags = append(flags, "--client", entry)
	}
	return flags
}

// A session is a mount that lasts for one task.
type session struct {
	nfsclient.Client
	ctx context.Context
}

// mounted mounts an export with NFSv3, and calls use. That must not touch the model.
func (t *turn) mounted(
	host *platformtest.Machine, cfg nfsclient.Config, timeout time.Duration, use func(session) error,
) (err error) {
	process := host.Start()
	defer process.Kill()
	ctx, cancel := context.WithTimeout(platform.With(t.test.Context(), process), timeout)
	defer cancel()

	cfg.Version = cmp.Or(cfg.Version, "3")
	cfg.IOBytes = 64 << 10
	t.outside(func() {
		var mount nfsclient.Client
		if mount, err = nfsclient.Mount(ctx, cfg); err != nil {
			return
		}
		defer mount.Close(ctx)
		err = use(session{Client: mount, ctx: ctx})
	})
	return err
}

// asAuditor is mounted for the auditor.
func (t *turn) asAuditor(address, path string, timeout time.Duration, use func(session) error) error {
	return t.mounted(t.site.Clients, nfsclient.Config{Address: address, Export: path}, timeout, use)
}

// refusal returns the status with which a server has refused a request, or nfsstatus.OK if it has
// not answered.
func refusal(err error) nfsstatus.Status {
	if refused, ok := errors.AsType[*nfsclient.Error](err); ok {
		return refused.Status
	}
	return nfsstatus.OK
}

// lacksSpace reports whether a write was refused for lack of space, which a full disk excuses.
func lacksSpace(err error) bool {
	return refusal(err) == nfsstatus.ErrNoSpace || refusal(err) == nfsstatus.ErrDQuot
}

// errWrong is wrapped by the errors about content that is not what was written.
var errWrong = errors.New("it is wrong")

// isLoss reports whether an error proves that something is missing or wrong.
func isLoss(err error) bool { return errors.Is(err, errWrong) || refusal(err) != nfsstatus.OK }

// lookup returns the handle of a path below the export.
func (s session) lookup(names ...string) (handle nfsclient.Handle, err error) {
	handle = s.Root()
	for _, name := range names {
		if handle, _, err = s.Lookup(s.ctx, handle, name); err != nil {
			return "", fmt.Errorf("look up %s: %w", name, err)
		}
	}
	return handle, nil
}

// write creates a file in filesDir, and returns its handle.
func (s session) write(f *file) (nfsclient.Handle, error) {
	if _, err := s.Mkdir(s.ctx, s.Root(), filesDir, 0o777); err != nil && refusal(err) != nfsstatus.ErrExist {
		return "", err
	}
	dir, err := s.lookup(filesDir)
	if err != nil {
		return "", err
	}

	opened, err := s.Open(s.ctx, dir, f.name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return "", err
	}
	if err := opened.Write(s.ctx, f.content(), 0); err != nil {
		return "", err
	}
	return opened.Handle(), opened.Close(s.ctx)
}

// verify checks the files in the directory with the given path, and their old handles.
func (s session) verify(files []*file, path ...string) error {
	if len(files) == 0 {
		return nil
	}
	dir, err := s.lookup(path...)
	if err != nil {
		return err
	}

	for _, want := range files {
		if err := s.verifyFile(dir, want.name, want); err != nil {
			return fmt.Errorf("file %s: %w", want.name, err)
		}
	}
	return nil
}

// verifyFile checks the file with the given name in dir.
func (s session) verifyFile(dir nfsclient.Handle, name string, want *file) error {
	if want.handle != "" {
		if _, err := s.GetAttr(s.ctx, want.handle); err != nil {
			return fmt.Errorf("its old handle: %w", err)
		}
	}

	opened, err := s.Open(s.ctx, dir, name, nfsclient.OpenOptions{Read: true})
	if err != nil {
		return err
	}
	got := make([]byte, want.size+1) // the extra byte reveals a file that is too long
	length, _, err := opened.Read(s.ctx, got, 0)
	if err != nil {
		return err
	}
	if !bytes.Equal(got[:length], want.content()) {
		return fmt.Errorf("%w: it has %d bytes %.30q, want %d bytes", errWrong, length, got[:length], want.size)
	}
	return opened.Close(s.ctx)
}

func writeFile(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	e := t.someExport(v)
	if err := t.write(v, e, clientTimeout); isLoss(err) && !lacksSpace(err) {
		t.fail(ruleAccess, "the auditor cannot write to %s of %s: %v", e.path, v.name, err)
	}
}

// write has the auditor write a new file.
func (t *turn) write(v *volume, e *export, timeout time.Duration) error {
	// The sizes are those of a file in the metadata, in blocks, and in a pack.
	written := &file{name: t.newName("f"), size: pick(t.rng, []int{100, 5000, 70_000})}
	t.say("# the auditor writes %s to %s of %s", written.name, e.path, v.name)

	err := t.asAuditor(v.address, e.path, timeout, func(s session) (err error) {
		written.handle, err = s.write(written)
		return err
	})
	if err == nil {
		e.files = append(e.files, written)
	}
	return err
}

func readFiles(t *turn) {
	if v := t.useVolume(); v != nil {
		t.say("# the auditor reads the files of %s", v.name)
		_ = t.read(v, t.someExport(v), clientTimeout) // the volume may not be served
		t.checkLock(v, clientTimeout)
	}
}

// read has the auditor check an export's files. It returns an error if the volume does not answer.
func (t *turn) read(v *volume, e *export, timeout time.Duration) error {
	files := e.files
	err := t.asAuditor(v.address, e.path, timeout, func(s session) error { return s.verify(files, filesDir) })
	if isLoss(err) {
		t.fail(ruleData, "in %s of %s: %v", e.path, v.name, err)
	}
	return err
}

// A holder is an NFSv4.1 client that keeps a file open and locked.
type holder struct {
	name    string
	process *platformtest.Process
	mount   nfsclient.Client
	file    *nfsclient.V4File
}

func holdLock(t *turn) {
	v := t.ownVolume()
	if v == nil || v.holder != nil {
		return
	}

	t.say("# a client locks a file in %s", v.name)
	locker := &holder{name: t.newName("holder"), process: t.site.Clients.Start()}
	cfg := nfsclient.Config{Address: v.address, Export: v.data().path, Version: "4.1", Name: locker.name}
	ctx, cancel := context.WithTimeout(platform.With(t.test.Context(), locker.process), clientTimeout)
	defer cancel()

	var err error
	t.outside(func() { err = locker.lock(ctx, cfg) })
	t.test.Cleanup(locker.vanish)
	if err != nil {
		locker.vanish()
		return
	}
	v.holder = locker
}

func (h *holder) lock(ctx context.Context, cfg nfsclient.Config) (err error) {
	if h.mount, err = nfsclient.Mount(ctx, cfg); err != nil {
		h.mount = nil
		return err
	}
	opened, err := h.mount.Open(ctx, h.mount.Root(), cfg.Name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}

	h.file = opened.(*nfsclient.V4File)
	return h.file.Lock(ctx, "owner", nfsclient.WriteLock, 0, 1)
}

// vanish ends the client without telling the server.
func (h *holder) vanish() {
	h.process.Kill()
	if h.mount != nil {
		over, cancel := context.WithCancel(context.Background())
		cancel()
		_ = h.mount.Close(over) // it cannot reach the server
	}
}

// dropLock ends the client that holds a volume's lock, if there is one.
func (v *volume) dropLock() {
	if v.holder != nil {
		v.holder.vanish()
		v.holder = nil
	}
}

// checkLock fails if a volume has lost the lock, the open or the session of its holder.
func (t *turn) checkLock(v *volume, timeout time.Duration) {
	locker := v.holder
	if locker == nil {
		return
	}

	ctx, cancel := context.WithTimeout(platform.With(t.test.Context(), locker.process), timeout)
	defer cancel()
	var readErr, testErr error
	t.outside(func() {
		_, _, readErr = locker.file.Read(ctx, make([]byte, 1), 0)
		testErr = locker.file.TestLock(ctx, "rival", nfsclient.WriteLock, 0, 1)
	})

	switch {
	case isLoss(readErr):
		t.fail(ruleData, "a client of %s has lost its open file: %v", v.name, readErr)
	case testErr == nil || (isLoss(testErr) && refusal(testErr) != nfsstatus.ErrDenied):
		t.fail(ruleData, "a client of %s has lost its lock: a rival's test returns %v", v.name, testErr)
	}
}

func tryAsGuest(t *turn) {
	if v := t.useVolume(); v != nil {
		e := pick(t.rng, v.exports)
		t.say("# the guest tries %s of %s", e.path, v.name)
		t.checkGuest(v, e, clientTimeout)
	}
}

// probe finds out what the guest can do with an export, with a certificate if there is one. It
// returns false if the volume does not answer.
func (t *turn) probe(v *volume, e *export, with *tls.Config, timeout time.Duration) (found access, known bool) {
	found = noAccess
	cfg := nfsclient.Config{Address: v.address, Export: e.path, TLS: with}
	if with != nil {
		cfg.Version = "4.1"
		cfg.Name = t.newName("guest")
	}

	err := t.mounted(t.guest, cfg, timeout, func(s session) error {
		ignore := func(nfsclient.DirEntry) error { return nil }
		if err := s.ReadDir(s.ctx, s.Root(), false /* attrs */, ignore); err != nil {
			return err
		}
		found = readOnly

		_, err := s.Open(s.ctx, s.Root(), "guest", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		return err
	})
	if err == nil || lacksSpace(err) {
		return readWrite, true
	}
	return found, isLoss(err)
}

// checkGuest fails if the guest's access to an export is not what any setting in force gives it. It
// reports whether the volume has answered.
func (t *turn) checkGuest(v *volume, e *export, timeout time.Duration) (answered bool) {
	during := e.guest.watch()
	found, known := t.probe(v, e, nil /* with */, timeout)
	settings := during.close()

	// A probe has several requests, between which a change may take effect.
	explains := func(setting access) bool {
		changedMidway := found == readOnly && setting == readWrite && len(settings) > 1
		return setting == found || (setting == onlyTLS && found == noAccess) || changedMidway
	}
	if known && !slices.ContainsFunc(settings, explains) {
		t.fail(ruleAccess, "the guest's access to %s of %s is %q, but the settings give it %q",
			e.path, v.name, found, settings)
	}
	return known
}
