package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
	"holdfast/internal/migrate/importer/corosync"
	"holdfast/internal/migrate/importer/exports"
	"holdfast/internal/migrate/importer/ganesha"
	"holdfast/internal/migrate/importer/heartbeat"
	"holdfast/internal/migrate/importer/pacemaker"
)

// importSources lists the file formats that import can read, with their names for --from. The first
// format is the default for unrecognized files.
var importSources = []struct {
	name   string
	source importer.Source
}{
	{"exports", exports.Source{}},
	{"corosync", corosync.Source{}},
	{"ganesha", ganesha.Source{}},
	{"heartbeat", heartbeat.Source{}},
	{"pacemaker", pacemaker.Source{}},
}

// sourceOf returns the reader for a file's format. from, the value of --from, decides if it is set.
// Otherwise the file's name decides, and failing that its content, text.
func sourceOf(file string, text []byte, from string) (importer.Source, error) {
	var names []string
	for _, format := range importSources {
		recognized := from == "" && format.source.Recognizes(file)
		if format.name == from || recognized {
			return format.source, nil
		}
		names = append(names, format.name)
	}
	if from != "" {
		return nil, usagef("--from: unknown format %q; valid formats are %s", from, strings.Join(names, ", "))
	}

	// The file's name says nothing, as with standard input, so its content decides.
	if corosync.Detect(text) {
		return corosync.Source{}, nil
	}
	if pacemaker.Detect(text) {
		return pacemaker.Source{}, nil
	}
	return importSources[0].source, nil
}

// kernelExports returns the files that the kernel's NFS server reads. etc is the path of /etc.
func kernelExports(etc string) ([]string, error) {
	files, err := filepath.Glob(filepath.Join(etc, "exports.d", "*.exports"))
	if err != nil {
		return nil, fmt.Errorf("look for exports: %w", err)
	}
	files = slices.DeleteFunc(files, func(f string) bool { return filepath.Base(f)[0] == '.' }) // as exportfs(8) does

	first := filepath.Join(etc, "exports")
	if _, err := os.Stat(first); !errors.Is(err, fs.ErrNotExist) {
		files = append([]string{first}, files...)
	}
	if len(files) == 0 {
		return nil, usagef("%s not found: specify the files to read, such as /etc/ganesha/ganesha.conf", first)
	}
	return files, nil
}

func newImport(o *options) *cobra.Command {
	var from, volume, copyFrom string
	var addresses []string
	var ownServer bool

	cmd := &cobra.Command{
		Use:   "import [FILE...]",
		Short: "Convert the configuration of another NFS server or cluster manager",
		Long: `Read the configuration of another server, and print a cluster file. The command changes nothing,
moves no data, and needs no node. The top of the file lists the next steps.

It can read:
  - the kernel's NFS server: /etc/exports and /etc/exports.d, or the files that you specify,
    with the nfs.conf next to them
  - NFS-Ganesha: ganesha.conf
  - Heartbeat: haresources, with the ha.cf next to it
  - Pacemaker: the output of cibadmin --query, pcs cluster cib or crm configure show; and
    corosync.conf

Exports become a volume. Resources that always run together become a failover group, in the same
order. Every setting is translated, listed at the end as having no effect, or marked with "!".

With --own-server, Holdfast's server takes over the files where they are, and replaces the NFS server
in each group. Pass /etc/exports as well, and put the result into effect with ` + "`holdfast switch`" + `.
With --copy-from, ` + "`holdfast switch copy`" + ` copies the files over NFS instead.

Exit code: 0 if everything was converted, 3 if there are lines with "!", 2 if a file cannot be read
or the command line is wrong.`,
		Example: `  holdfast config import --address 10.0.0.50/24 > cluster.yaml
  holdfast config import --address 10.0.0.10/24 --copy-from 10.0.0.10 > cluster.yaml
  holdfast config import /etc/ganesha/ganesha.conf --volume home
  ssh oldserver cat /etc/exports | holdfast config import -
  holdfast config import /etc/ha.d/haresources
  holdfast config import /etc/ha.d/haresources /etc/exports --own-server
  crm configure show | holdfast config import - /etc/corosync/corosync.conf`,
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveDefault
		},
		RunE: func(_ *cobra.Command, files []string) error {
			spec := config.NewVolume(volume)
			if len(addresses) > 0 {
				if err := setAddresses(&spec.Address, words(addresses)); err != nil {
					return err
				}
			}
			if len(files) == 0 {
				var err error
				if files, err = kernelExports("/etc"); err != nil {
					return err
				}
			}
			if strings.Contains(copyFrom, "/") {
				return usagef("--copy-from takes only the server, such as 10.0.0.10: the exports give the paths")
			}

			setup, err := o.readSetup(files, from)
			if err != nil {
				return err
			}
			setup.OwnServer = ownServer
			setup.CopyFrom = copyFrom
			onlyExports := !ownServer && len(setup.Groups) == 0
			if copyFrom != "" && !onlyExports {
				return usagef(
					"--copy-from takes only exports, without --own-server and without the files of a cluster manager")
			}

			// This machine's settings matter only if it is the old server, which a file in /etc
			// suggests.
			onOldServer := slices.ContainsFunc(files, func(f string) bool { return strings.HasPrefix(f, "/etc/") })
			if onOldServer {
				setup.ReadKernelSettings("/etc", os.ReadFile)
			}
			if err := setup.Check(spec); err != nil {
				return volumeUsageError(volume, err)
			}

			text, undecided := setup.File()
			err = o.print(setup.Spec(), func() error {
				_, err := o.out.Write(text)
				return err
			})
			if err != nil {
				return err
			}
			if undecided == 0 {
				return nil
			}

			where := "look for \"!\" in the output"
			if o.json() {
				where = "run without -o json to see them"
			}
			return withCode(ExitAttention,
				fmt.Errorf("the configuration was translated, but %s a decision: %s",
					count(undecided, "line needs", "lines need"), where))
		},
	}

	cmd.Flags().StringVar(&volume, "volume", "main", "`name` of the volume")
	cmd.Flags().StringSliceVar(&addresses, "address", nil,
		"address that clients mount, as `IP/LENGTH`, such as 10.0.0.50/24; the old server's, "+
			"if they are to stay mounted; can be repeated. It also supplies the prefix length of a group's address")
	cmd.Flags().BoolVar(&ownServer, "own-server", false,
		"replace the old NFS server with Holdfast's on the same storage, without copying the files")
	cmd.Flags().StringVar(&copyFrom, "copy-from", "",
		"the old server's `address`, from which the volume is to copy its files over NFS")
	cmd.Flags().StringVar(&from, "from", "",
		"`kind` of the files, if it cannot be recognized: exports, ganesha, heartbeat, pacemaker or corosync")
	return cmd
}

// readSetup reads the configuration files of another server. from is the format of all the files,
// or "" to detect the format of each.
func (o *options) readSetup(files []string, from string) (*importer.Setup, error) {
	all := new(importer.Setup)
	for _, file := range files {
		// Heartbeat's ha.cf is read together with its haresources.
		includesFile := func(other string) bool {
			return other != file && heartbeat.ConfigOf(other) == filepath.Clean(file)
		}
		if slices.ContainsFunc(files, includesFile) {
			continue
		}

		text, err := o.readFile(file)
		if err != nil {
			return nil, withCode(ExitUsage, err)
		}
		source, err := sourceOf(file, text, from)
		if err != nil {
			return nil, err
		}

		if file == "-" {
			file = "stdin"
		}
		all.Add(file, source.Read(file, text, os.ReadFile))
	}
	return all, nil
}
