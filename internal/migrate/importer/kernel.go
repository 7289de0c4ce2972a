package importer

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// ManagedGroups is the remark for a server that replaces the groups of each request.
const ManagedGroups = "the old server ignored the Unix groups in a request, and used those that it knew for the user. Holdfast uses those in the request, " +
	"and adds those that its nodes know only if there are 16. Check that the clients and the nodes agree with the old server on the members of each group; if they do, change nothing"

// kernelSettings holds where the settings that change the meaning of exports(5) are turned on.
type kernelSettings struct {
	manageGIDs, rootDir Position
	// server holds the settings of the section [nfsd] that are in effect, in source order.
	server []serverSetting
}

// serverSetting is a line of nfs.conf, in lower case.
type serverSetting struct {
	at          Position
	name, value string
}

var (
	manageGIDsFlag = regexp.MustCompile(`^RPCMOUNTDOPTS=.*(--manage-gids|["' ]-g\b)`)
	trueInNFSConf  = []string{"1", "t", "true", "y", "yes", "on"}
	falseInNFSConf = []string{"0", "f", "false", "n", "no", "off"}
)

// ReadKernelSettings reads the settings of the kernel's server in a directory such as /etc, unless
// s already has them. See nfs.conf(5).
func (s *Setup) ReadKernelSettings(etc string, open Open) {
	more, _ := filepath.Glob(filepath.Join(etc, "nfs.conf.d", "*.conf")) // a bad pattern finds none
	// The other files are those of distributions that have no nfs.conf yet.
	for _, files := range [][]string{append([]string{filepath.Join(etc, "nfs.conf")}, more...), {filepath.Join(etc, "default/nfs-kernel-server"), filepath.Join(etc, "sysconfig/nfs")}} {
		if s.kernel != nil {
			return
		}
		k := new(kernelSettings)
		for _, name := range files {
			if text, err := open(name); err == nil {
				s.kernel = k
				k.read(name, string(text))
			}
		}
	}
}

func (k *kernelSettings) read(file, text string) {
	section := ""
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(strings.TrimSpace(line), "#")
		name, value, _ := strings.Cut(strings.ToLower(line), "=")
		name, value = strings.TrimSpace(name), strings.Trim(value, " \t\"'")
		switch at := (Position{file, i + 1}); {
		case name == "manage-gids" && slices.Contains(trueInNFSConf, value), manageGIDsFlag.MatchString(line):
			k.manageGIDs = at
		case name == "manage-gids":
			k.manageGIDs = Position{}
		case name == "rootdir" && value != "" && value != "/":
			k.rootDir = at
		case strings.HasPrefix(name, "["):
			section = strings.Trim(name, "[] \t")
		case section == "nfsd" && value != "" && !strings.HasPrefix(name, ";"):
			overridden := func(earlier serverSetting) bool { return earlier.name == name }
			k.server = slices.DeleteFunc(k.server, overridden)
			k.server = append(k.server, serverSetting{at, name, value})
		}
	}
}

// checkServerSetting asks about a setting that clients' mounts may rely on, and omits any other.
func (v *importedVolume) checkServerSetting(s serverSetting) {
	text := s.name + "=" + s.value
	ask := func(advice string) {
		v.remarks = append(v.remarks, Remark{s.at, text + ": " + advice, true})
	}

	enabled := !slices.Contains(falseInNFSConf, s.value)
	switch {
	case s.name == "port" && !slices.Contains([]string{"0", "2049", "nfs"}, s.value):
		ask("clients mount with this port; remove their mount option, or set the volume's listen")
	case enabled && (s.name == "udp" || s.name == "rdma"):
		ask("Holdfast serves only TCP; change any clients that mount with this transport")
	case enabled && s.name == "vers2":
		ask("Holdfast does not serve NFSv2; change any clients that mount with it")
	case strings.HasPrefix(s.name, "vers"):
		v.omitted = append(v.omitted, Omission{text, "Holdfast serves NFS 3, 4.0, 4.1 and 4.2"})
	default:
		v.omitted = append(v.omitted, Omission{text, "it configures the kernel's server itself"})
	}
}

// checkKernel applies the settings of the kernel's server, which may be nil, to its exports, and
// asks about values of fsid= that gave clients other files than the paths suggest.
func (v *importedVolume) checkKernel(k *kernelSettings) {
	root := v.nfs4Root()
	owners := map[string]string{}
	found := false
	var rootless []string
	for i := range v.exports {
		e := &v.exports[i]
		for j := range e.Clients {
			c := &e.Clients[j]
			if !c.kernel {
				continue
			}
			found = true
			c.Options.NamedGroups = k == nil || k.manageGIDs.Line == 0
			if other := owners[c.fsid]; other != "" && other != e.Path && c.fsid != "" && c.fsid != "0" {
				e.Ask("%s also has fsid=%s, so a client of both got the files of one for the other; check which files it expects", other, c.fsid)
			}
			owners[c.fsid] = e.Path
			if m, err := exportfs.ParseMatch(c.Match); err == nil && root != nil && c.fsid != "0" {
				if own := root.entryFor(m); own == nil || own.fsid != "0" {
					rootless = append(rootless, c.Match)
				}
			}
		}
	}
	slices.Sort(rootless)
	if len(rootless) > 0 {
		root.Ask("a volume has one NFSv4 root for all clients, but fsid=0 may not have applied to these, so check their NFSv4 paths: %s", strings.Join(slices.Compact(rootless), ", "))
	}
	switch {
	case !found:
	case k == nil:
		v.note("nfs.conf was not found next to the exports, so manage-gids is taken to be off. Debian and Ubuntu turn it on: import on the old server, or copy that file too")
	default:
		for _, setting := range k.server {
			v.checkServerSetting(setting)
		}
		if k.manageGIDs.Line > 0 {
			v.remarks = append(v.remarks, Remark{k.manageGIDs, "manage-gids: " + ManagedGroups, true})
		}
		if k.rootDir.Line > 0 {
			v.remarks = append(v.remarks, Remark{k.rootDir, "rootdir: the exports' files are below that directory, not at the exports' paths; copy them from there", true})
		}
	}
}
