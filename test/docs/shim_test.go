//go:build integration || docs

package docs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// Environment of commands on machines.
const (
	controlEnv = "HOLDFAST_DOCS_CONTROL"
	nameEnv    = "HOLDFAST_DOCS_NAME"
)

// shims lists the programs that the machines do not have. This binary runs under their names
// instead.
var shims = map[string]func(args []string) error{
	"systemctl": systemctl,
	"reboot":    func([]string) error { return control("restart") },
	"apt":       apt,
	"mount":     mount,
	"scp":       func(args []string) error { return control("scp " + strings.Join(args, " ")) },
	"ssh":       func(args []string) error { return control("ssh " + strings.Join(args, " ")) },
}

// control requests an action on the machine.
func control(verb string) error {
	conn, err := net.Dial("unix", os.Getenv(controlEnv))
	if err != nil {
		return err
	}
	defer conn.Close()

	if _, err := fmt.Fprintln(conn, os.Getenv(nameEnv), verb); err != nil {
		return err
	}
	answer, err := io.ReadAll(conn)
	if err == nil && string(answer) != "done" {
		err = errors.New(string(answer))
	}
	return err
}

// systemctl supports one unit per machine; see (*machine).unit.
func systemctl(args []string) error {
	if slices.Equal(args, []string{"enable", "--now", "holdfast-groups"}) {
		return control("groups")
	}
	switch strings.Join(args, " ") {
	case "start holdfast-groups":
		return control("groups")
	case "enable holdfast-aws":
		return nil
	case "start holdfast-aws", "stop holdfast-aws":
		return control("watch-" + args[0])
	}

	if len(args) < 2 {
		return fmt.Errorf("systemctl %q: not known", args)
	}
	if unit := strings.TrimSuffix(args[len(args)-1], ".service"); unit != "holdfast" && unit != balancer {
		return fmt.Errorf("systemctl %q: not known", args)
	}

	switch args[0] {
	case "show":
		fmt.Println("loaded")
		return nil
	case "enable", "disable":
		if !slices.Contains(args, "--now") {
			return nil
		}
		if args[0] == "enable" {
			return control("start")
		}
		return control("stop")
	case "start", "stop", "restart":
		return control(args[0])
	}
	return fmt.Errorf("systemctl %q: not known", args)
}

// apt treats the service as the package's scripts do; see packaging/scripts.
func apt(args []string) error {
	if len(args) < 2 || args[0] != "install" || !strings.Contains(args[len(args)-1], "/holdfast_") {
		return fmt.Errorf("apt %q: not known", args)
	}
	return control("upgrade")
}

// mount mounts an export, given as an argument or in fstab(5), with a user-space client, and writes
// and reads a file. Disks and directories are really mounted.
func mount(args []string) error {
	var source, options string
	switch {
	case len(args) == 6 && slices.Equal(args[:3], []string{"-t", "nfs", "-o"}):
		options = args[3]
		source = args[4]
	case len(args) > 1 && (args[0] == "--bind" || strings.HasPrefix(args[0], "/dev/")):
		return syscall.Exec("/bin/mount", append([]string{"mount"}, args...), nil)
	case len(args) == 1:
		var err error
		source, options, err = findInFstab(args[0])
		if err != nil {
			return err
		}
	}
	if source == "" {
		return fmt.Errorf("mount %q: not known", args)
	}

	return mountAndTry(source, options)
}

// findInFstab returns the last NFS entry for a mount point. The source is "" if there is none.
func findInFstab(mountPoint string) (source, options string, err error) {
	table, err := os.ReadFile("/etc/fstab")
	if err != nil {
		return "", "", err
	}
	if !strings.HasPrefix(string(table), rootLine) {
		return "", "", fmt.Errorf("/etc/fstab has lost the line of the root file system:\n%s", table)
	}

	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) == 6 && fields[1] == mountPoint && fields[2] == "nfs" {
			source = fields[0]
			options = fields[3]
		}
	}
	return source, options, nil
}

// mountAndTry mounts HOST:/EXPORT with the port and version in options, uses it, and unmounts it.
func mountAndTry(source, options string) error {
	host, export, ok := strings.Cut(source, ":")
	if !ok {
		return fmt.Errorf("%q is not HOST:/EXPORT", source)
	}
	set := map[string]string{}
	for option := range strings.SplitSeq(options, ",") {
		name, value, _ := strings.Cut(option, "=")
		set[name] = value
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	cfg := nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Export: export}
	if set["port"] != "" {
		cfg.Address = net.JoinHostPort(host, set["port"])
	}
	switch set["vers"] {
	case "4.2", "4.1":
		cfg.Version = "4.1"
	case "3":
		cfg.Version = "3"
		if set["port"] == "" {
			conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort(host, "111"))
			if err != nil {
				return fmt.Errorf("the portmapper is unreachable: %w", err)
			}
			conn.Close()
		}
	default:
		return fmt.Errorf("version %q", set["vers"])
	}

	client, err := nfsclient.Mount(ctx, cfg)
	if err != nil {
		return fmt.Errorf("mount %s: %w", source, err)
	}
	tryErr := try(ctx, client)
	closeErr := client.Close(ctx)
	return errors.Join(tryErr, closeErr)
}

// try writes a file and reads it back. If root has no write access, it only reads the export.
func try(ctx context.Context, client nfsclient.Client) error {
	file, err := client.Open(ctx, client.Root(), "greeting", nfsclient.OpenOptions{
		Create: nfsclient.Unchecked,
		Mode:   0o644,
	})
	switch {
	case errors.Is(err, nfsstatus.ErrAccess):
		_, err := client.GetAttr(ctx, client.Root())
		return err
	case err != nil:
		return fmt.Errorf("open: %w", err)
	}

	want := []byte("hello")
	if err := file.Write(ctx, want, 0); err != nil {
		return fmt.Errorf("write: %w", err)
	}

	got := make([]byte, len(want))
	if _, _, err := file.Read(ctx, got, 0); err != nil || !bytes.Equal(got, want) {
		return fmt.Errorf("read %q, want %q: %w", got, want, err)
	}
	return file.Close(ctx)
}
