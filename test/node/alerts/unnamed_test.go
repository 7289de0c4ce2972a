package alerts

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
)

// TestNamesUnknown checks access while the name server is not responding. A client that is allowed
// only by name is neither refused nor admitted. A client whose name has fewer rights than its
// network does not get the network's rights. Once resolved, the addresses survive a restart.
func TestNamesUnknown(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Exports: `
      - path: /named
        mode: "0777"
        clients:
          - {match: web1.example.org., options: [rw, insecure]}
      - path: /data
        mode: "0777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, insecure]}
          - {match: web2.example.org., options: [ro, insecure]}`})
		c.Net.SetName("web1.example.org", c.Clients.Addr())
		c.Net.SetName("web2.example.org", c.Clients.Addr())
		c.Net.SilenceNames(true)
		c.AddVolume()
		leader := c.Leader()

		data := c.Mount("4.1", "/data")
		type outcome struct {
			what string
			err  error
		}
		ended := make(chan outcome)
		begin := func(what string, do func() error) {
			go func() {
				err := do()
				ended <- outcome{what: what, err: err}
			}()
		}

		versions := []string{"3", "4.1"}
		for _, version := range versions {
			begin("mount "+version, func() error {
				client, err := c.TryMount(c.Context(), nfsclient.Config{
					Export:  "/named",
					Version: version,
					IOBytes: 64 << 10,
				})
				if err != nil {
					return err
				}
				writeErr := c.Write(client, "f"+version, []byte("x"))
				closeErr := client.Close(c.Context())
				return errors.Join(writeErr, closeErr)
			})
		}
		begin("write", func() error { return c.Write(data, "f", []byte("x")) })

		c.AwaitLogged(leader, "a client is waiting")
		select {
		case got := <-ended:
			t.Fatalf("%s ended with %v, want it to wait until the name is known", got.what, got.err)
		default:
		}

		c.Net.SilenceNames(false)
		for range len(versions) + 1 {
			got := <-ended
			switch {
			case got.what == "write" && !errors.Is(got.err, nfsstatus.ErrROFS):
				t.Errorf("a write by a client whose name may only read: got %v, want ErrROFS", got.err)
			case got.what != "write" && got.err != nil:
				t.Errorf("%s: got %v, want success", got.what, got.err)
			}
		}

		for _, n := range c.Nodes { // each node resolves names itself
			nodetest.Await(t, func() bool {
				files, _ := filepath.Glob(filepath.Join(c.Dir, n.Name, "volumes", "*", "names.json"))
				if len(files) == 0 {
					return false
				}
				saved, err := os.ReadFile(files[0])
				return err == nil && bytes.Contains(saved, []byte("web1"))
			}, func() string { return "node " + n.Name + " does not remember the address" })
		}

		c.Net.SilenceNames(true)
		c.MustStop(c.Nodes...)
		c.Start(c.Nodes...)
		c.Leader()

		began := time.Now()
		c.MustWrite(c.Mount("3", "/named"), "g", []byte("x"))
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("after a restart a client waited for %v, want at most 100ms", took)
		}
	})
}
