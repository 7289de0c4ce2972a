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
func Collect(ctx context.Context, options Options) (*Report, error) {
	report := &Report{Files: make(map[string][]byte), Missing: make(map[string]string)}
	state, err := callWithTimeout(ctx, options.Timeout, func(ctx context.Context) (*cluster.State, error) {
		file, err := options.Client.Diagnostic(ctx, api.DiagnosticRequest{File: diagnostics.StateFile})
		if err != nil {
			return nil, err
		}
		state := new(cluster.State)
		err = json.Unmarshal(file.Content, state)
		return state, err
	})
	_, refused := errors.AsType[*api.Error](err)
	responds := err == nil
	// Without a data directory, this node is the only way to the others.
	noWayIn := !responds && options.Data == ""
	if refused || noWayIn {
		return nil, err
	}

	var wg sync.WaitGroup
	if !responds {
		report.add("local/node", nil, err)
	}
	if options.Data != "" {
		// If the node does not respond, its saved state names the other nodes.
		local := report.localState(ctx, options, responds)
		wg.Go(func() { report.collectMachine(ctx, options, local) })
		if !responds {
			state = local
		}
	}

	if responds && len(state.Nodes) == 0 { // the node has not heard from its cluster yet
		wg.Go(func() { report.collectNode(ctx, options, options.Client, "local/node", "" /* node */) })
	}
	for _, node := range state.Nodes {
		wg.Go(func() {
			dir := "nodes/" + strings.ReplaceAll(node.Name, "/", "_")
			if responds {
				report.collectNode(ctx, options, options.Client, dir, node.Name)
			} else {
				report.collectDirectly(ctx, options, dir, &node)
			}
		})
	}
	wg.Wait()

	// Errors come from many places, and may quote anything.
	redactor := diagnostics.NewRedactor(state)
	for name, why := range report.Missing {
		report.Missing[name] = redactor.Text(why)
	}
	return report, ctx.Err()
}

// collectDirectly fetches a node's files into dir without the help of the local node.
func (r *Report) collectDirectly(ctx context.Context, options Options, dir string, node *cluster.Node) {
	remote, err := callWithTimeout(ctx, options.Timeout, func(context.Context) (*client.Client, error) {
		return directClient(options.Data, node)
	})
	if err != nil {
		r.add(dir, nil, err)
		return
	}
	defer remote.Close()

	r.collectNode(ctx, options, remote, dir, "" /* node */)
}

// callWithTimeout returns the result of f, or an error if f takes too long. f is then abandoned,
// because a read from a hung disk cannot be interrupted.
func callWithTimeout[T any](
	ctx context.Context, limit time.Duration, f func(ctx context.Context) (T, error),
) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("no response within %v", limit))
	defer cancel()

	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome, 1)
	go func() {
		value, err := f(ctx)
		done <- outcome{value: value, err: err}
	}()

	select {
	case result := <-done:
		return result.value, result.err
	case <-ctx.Done():
		var none T
		return none, context.Cause(ctx)
	}
}

// add adds a file, or lists it as missing if err is not nil.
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
// An empty node name stands for the node that via calls.
func (r *Report) collectNode(ctx context.Context, options Options, via *client.Client, dir, node string) {
	files := diagnostics.Files()
	if options.Profile == 0 {
		files = slices.DeleteFunc(files, func(name string) bool { return name == diagnostics.CPUFile })
	}

	results := make([]api.Diagnostic, len(files))
	errs := make([]error, len(files))
	var wg sync.WaitGroup
	for i, name := range files {
		fetch := func(ctx context.Context) (api.Diagnostic, error) {
			return via.Diagnostic(ctx, api.DiagnosticRequest{Node: node, File: name, Profile: options.Profile})
		}
		wg.Go(func() { results[i], errs[i] = callWithTimeout(ctx, options.Timeout+options.Profile, fetch) })
	}
	wg.Wait()

	allFailed := !slices.Contains(errs, nil)
	if allFailed {
		r.add(dir, nil, errs[0])
		return
	}
	for i, name := range files {
		r.add(path.Join(dir, name), results[i].Content, errs[i])
	}
}

// directClient returns a client that calls a node with the certificate in a data directory.
func directClient(dataDir string, node *cluster.Node) (*client.Client, error) {
	id, err := identity.Load(identity.Dir(dataDir))
	if err != nil {
		return nil, err
	}
	if id.Node == node.Number {
		return nil, errors.New("this is the local node, which does not respond")
	}

	creds, err := id.Credentials()
	if err != nil {
		return nil, err
	}
	dialer := &link.Dialer{Creds: creds}
	remote := peerapi.NewRemoteClient("node "+node.Name, "" /* by */, func(ctx context.Context) (net.Conn, error) {
		conn, err := dialer.Dial(ctx, node.Peer, node.Number, link.ProtoAPI)
		if err != nil {
			return nil, err
		}
		return conn, nil
	})

	// A witness must not be able to exhaust this process's memory with its responses.
	if durable.IsWitness(node.Number) {
		remote.Distrust()
	}
	return remote.Client, nil
}

// localState returns the local node's state, with the secrets that are to be removed from this
// machine's files. responds says whether the node can be asked for it. If not, the state comes from
// the node's last checkpoint, and is also added to the report, without the secrets. The state is
// empty if it cannot be read.
func (r *Report) localState(ctx context.Context, options Options, responds bool) *cluster.State {
	state, err := callWithTimeout(ctx, options.Timeout, func(ctx context.Context) (*cluster.State, error) {
		if responds {
			c := peerapi.NewClient(options.Data)
			defer c.Close()
			return c.State(ctx)
		}
		return savedState(options.Data)
	})

	const name = "local/" + diagnostics.StateFile
	if err != nil {
		r.add(name, nil, err)
		return new(cluster.State)
	}
	if !responds {
		content, err := diagnostics.NewLocalRedactor(state, nil /* stored */).JSON(diagnostics.WithoutSecrets(state))
		r.add(name, content, err)
	}
	return state
}

// savedState returns the last checkpoint of the cluster state in a data directory.
func savedState(data string) (*cluster.State, error) {
	machine, err := cluster.OpenMachine(vfs.OS(), cluster.StateFile(join.Dir(data)), nil /* changed */)
	if err != nil {
		return nil, err
	}
	if len(machine.State().Nodes) == 0 {
		return nil, fmt.Errorf(
			"%s holds no saved state, so the other nodes are unknown; run this command on one of them", data)
	}
	return machine.State(), nil
}

// collectMachine adds a description of this machine and its journal, neither of which needs a
// running node. Unlike the node's own log, the journal also tells why an earlier process ended.
// state supplies the secrets to remove from both.
func (r *Report) collectMachine(ctx context.Context, options Options, state *cluster.State) {
	redactor := diagnostics.NewLocalRedactor(state, nil /* stored */)
	machine := redactor.Text(string(diagnostics.DescribeMachine(options.Release)))
	r.add("local/machine.txt", []byte(machine), nil)

	out, err := callWithTimeout(ctx, options.Timeout, func(ctx context.Context) ([]byte, error) {
		cmd := platform.Command(ctx, "journalctl", "--no-pager", "--output=short-iso-precise",
			"--lines=20000", "--unit=holdfast", "--unit=holdfast-groups")
		return cmd.Output()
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
		header := &tar.Header{
			Name:    path.Join(dir, name),
			Mode:    0o600,
			Size:    int64(len(files[name])),
			ModTime: now.Truncate(time.Second),
		}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(files[name]); err != nil {
			return err
		}
	}

	archiveErr := archive.Close()
	compressErr := compressed.Close()
	return errors.Join(archiveErr, compressErr)
}
