// Package bugreport gathers the files of all nodes into one archive. It collects what it can within
// a time limit, and lists the rest. The nodes remove the secrets from their files; see package
// diagnostics.
package bugreport

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/vfs"
)

// Options say where and how to collect.
type Options struct {
	// Client calls the node that forwards the requests to the others.
	Client *client.Client
	// Data is that node's data directory if it is on this machine. If the node does not respond,
	// the others are then called directly, with its certificate.
	Data    string
	Release string
	// Profile is the duration of the CPU profiles, or 0 for none.
	Profile time.Duration
	// Timeout limits the wait for each file.
	Timeout time.Duration
}

// Report holds the collected files.
type Report struct {
	mu sync.Mutex
	// Files maps paths to contents, and Missing maps paths to the reasons for their absence.
	Files   map[string][]byte
	Missing map[string]string
}

// Collect gathers a report. It fails only if the node refuses the caller or ctx ends.
func Collect(ctx context.Context, o Options) (*Report, error) {
	r := &Report{Files: make(map[string][]byte), Missing: make(map[string]string)}
	state, err := within(ctx, o.Timeout, func(ctx context.Context) (*cluster.State, error) {
		d, err := o.Client.Diagnostic(ctx, api.DiagnosticRequest{File: diagnostics.StateFile})
		if err != nil {
			return nil, err
		}
		s := new(cluster.State)
		return s, json.Unmarshal(d.Content, s)
	})
	if _, refused := errors.AsType[*api.Error](err); refused || (err != nil && o.Data == "") {
		return nil, err
	}
	var wg sync.WaitGroup
	responds := err == nil
	if !responds {
		r.add("local/node", nil, err)
	}
	if o.Data != "" {
		local := r.localState(ctx, o, responds)
		wg.Go(func() { r.collectMachine(ctx, o, local) })
		if !responds {
			state = local
		}
	}
	if responds && len(state.Nodes) == 0 { // the node has not heard from its cluster yet
		wg.Go(func() { r.collectNode(ctx, o, o.Client, "local/node", "") })
	}
	for _, n := range state.Nodes {
		wg.Go(func() {
			dir := "nodes/" + strings.ReplaceAll(n.Name, "/", "_")
			if responds {
				r.collectNode(ctx, o, o.Client, dir, n.Name)
			} else if c, err := within(ctx, o.Timeout, func(context.Context) (*client.Client, error) { return direct(o.Data, &n) }); err != nil {
				r.add(dir, nil, err)
			} else {
				defer c.Close()
				r.collectNode(ctx, o, c, dir, "")
			}
		})
	}
	wg.Wait()
	// Errors come from many places, and may quote anything.
	redactor := diagnostics.NewRedactor(state)
	for name, why := range r.Missing {
		r.Missing[name] = redactor.Text(why)
	}
	return r, ctx.Err()
}

// within returns the result of f, or an error if f takes too long. f is then abandoned, because a
// read from a hung disk cannot be interrupted.
func within[T any](ctx context.Context, limit time.Duration, f func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("no response within %v", limit))
	defer cancel()
	type outcome struct {
		v   T
		err error
	}
	done := make(chan outcome, 1)
	go func() {
		v, err := f(ctx)
		done <- outcome{v, err}
	}()
	select {
	case o := <-done:
		return o.v, o.err
	case <-ctx.Done():
		var none T
		return none, context.Cause(ctx)
	}
}

func (r *Report) add(name string, content []byte, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.Missing[name] = err.Error()
	} else {
		r.Files[name] = content
	}
}

// collectNode fetches a node's files into dir. If all fail, the directory is listed as missing.
func (r *Report) collectNode(ctx context.Context, o Options, c *client.Client, dir, node string) {
	files := slices.DeleteFunc(diagnostics.Files(), func(name string) bool { return name == diagnostics.CPUFile && o.Profile == 0 })
	got := make([]api.Diagnostic, len(files))
	errs := make([]error, len(files))
	var wg sync.WaitGroup
	for i, name := range files {
		wg.Go(func() {
			got[i], errs[i] = within(ctx, o.Timeout+o.Profile, func(ctx context.Context) (api.Diagnostic, error) {
				return c.Diagnostic(ctx, api.DiagnosticRequest{Node: node, File: name, Profile: o.Profile})
			})
		})
	}
	wg.Wait()
	if !slices.Contains(errs, nil) {
		r.add(dir, nil, errs[0])
		return
	}
	for i, name := range files {
		r.add(path.Join(dir, name), got[i].Content, errs[i])
	}
}

// direct returns a client that calls a node with the certificate in a data directory.
func direct(data string, n *cluster.Node) (*client.Client, error) {
	id, err := identity.Load(identity.Dir(data))
	if err != nil {
		return nil, err
	}
	if id.Node == n.Number {
		return nil, errors.New("this is the local node, which does not respond")
	}
	creds, err := id.Credentials()
	if err != nil {
		return nil, err
	}
	dialer := &link.Dialer{Creds: creds}
	c := peerapi.NewRemoteClient("node "+n.Name, "", func(ctx context.Context) (net.Conn, error) {
		conn, err := dialer.Dial(ctx, n.Peer, n.Number, link.ProtoAPI)
		if err != nil {
			return nil, err
		}
		return conn, nil
	})
	if durable.IsWitness(n.Number) {
		c.Distrust()
	}
	return c.Client, nil
}

// localState returns the local node's state, with the secrets that are to be removed from this
// machine's files. If the node does not respond, that is its last checkpoint, which is also added
// to the report. The state is empty if it cannot be read.
func (r *Report) localState(ctx context.Context, o Options, responds bool) *cluster.State {
	s, err := within(ctx, o.Timeout, func(ctx context.Context) (*cluster.State, error) {
		if responds {
			c := peerapi.NewClient(o.Data)
			defer c.Close()
			return c.State(ctx)
		}
		m, err := cluster.OpenMachine(vfs.OS(), cluster.Name(join.Dir(o.Data)), nil)
		if err != nil {
			return nil, err
		}
		if len(m.State().Nodes) == 0 {
			return nil, fmt.Errorf("%s holds no saved state, so the other nodes are unknown; run this command on one of them", o.Data)
		}
		return m.State(), nil
	})
	const name = "local/" + diagnostics.StateFile
	if err != nil {
		r.add(name, nil, err)
		return new(cluster.State)
	}
	if !responds {
		content, err := diagnostics.RedactorOn(s).JSON(diagnostics.Public(s))
		r.add(name, content, err)
	}
	return s
}

// collectMachine adds what needs no running node. Unlike the node's own log, the journal also tells
// why an earlier process ended.
func (r *Report) collectMachine(ctx context.Context, o Options, state *cluster.State) {
	redactor := diagnostics.RedactorOn(state)
	r.add("local/machine.txt", []byte(redactor.Text(string(diagnostics.Machine(o.Release)))), nil)
	out, err := within(ctx, o.Timeout, func(ctx context.Context) ([]byte, error) {
		return platform.Command(ctx, "journalctl", "--no-pager", "--output=short-iso-precise", "--lines=20000", "--unit=holdfast", "--unit=holdfast-groups").Output()
	})
	if !errors.Is(err, exec.ErrNotFound) { // otherwise the machine has no journal
		r.add("local/journal.txt", []byte(redactor.Text(string(out))), err)
	}
}

// MissingText lists what could not be collected, one line each.
func (r *Report) MissingText() []string {
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(r.Missing)) {
		lines = append(lines, name+": "+r.Missing[name])
	}
	return lines
}

// Write writes the report as a gzip-compressed tar archive whose files are in the directory dir.
func (r *Report) Write(w io.Writer, dir string, now time.Time) error {
	files := maps.Clone(r.Files)
	if len(r.Missing) > 0 {
		files["missing.txt"] = []byte(strings.Join(r.MissingText(), "\n") + "\n")
	}
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		err := archive.WriteHeader(&tar.Header{Name: path.Join(dir, name), Mode: 0o600, Size: int64(len(files[name])), ModTime: now.Truncate(time.Second)})
		if err == nil {
			_, err = archive.Write(files[name])
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}
