package importer

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// ManagedGroups is the remark for a server that replaces the groups of each request.
const ManagedGroups = "the old server ignored the Unix groups in a request, and used those that it knew for the " +
	"user. Holdfast uses those in the request, " +
	"and adds those that its nodes know only if there are 16. " +
	"Check that the clients and the nodes agree with the old server on the members of each group; " +
	"if they do, change nothing"

// kernelSettings holds where the settings that change the meaning of exports(5) are turned on. The
// position of a setting that is off is zero.
type kernelSettings struct {
	manageGIDsAt, rootDirAt Position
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
	dropIns, _ := filepath.Glob(filepath.Join(etc, "nfs.conf.d", "*.conf")) // a bad pattern finds none
	current := append([]string{filepath.Join(etc, "nfs.conf")}, dropIns...)
	// These are the files of distributions that have no nfs.conf yet.
	legacy := []string{filepath.Join(etc, "default/nfs-kernel-server"), filepath.Join(etc, "sysconfig/nfs")}

	if s.kernel == nil {
		s.kernel = readKernelFiles(current, open)
	}
	if s.kernel == nil {
		s.kernel = readKernelFiles(legacy, open)
	}
}

// readKernelFiles returns the settings in the given files, or nil if none can be read.
func readKernelFiles(files []string, open Open) *kernelSettings {
	var settings *kernelSettings
	for _, name := range files {
		text, err := open(name)
		if err != nil {
			continue
		}

		if settings == nil {
			settings = new(kernelSettings)
		}
		settings.read(name, string(text))
	}
	return settings
}

// read adds the settings in one file, which override those that were read before.
func (k *kernelSettings) read(file, text string) {
	section := ""
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(strings.TrimSpace(line), "#")
		name, value, _ := strings.Cut(strings.ToLower(line), "=")
		name = strings.TrimSpace(name)
		value = strings.Trim(value, " \t\"'")

		position := Position{File: file, Line: i + 1}
		isComment := strings.HasPrefix(name, ";")
		managesGIDs := name == "manage-gids" && slices.Contains(trueInNFSConf, value)
		switch {
		case managesGIDs || manageGIDsFlag.MatchString(line):
			k.manageGIDsAt = position
		case name == "manage-gids":
			k.manageGIDsAt = Position{}
		case name == "rootdir" && value != "" && value != "/":
			k.rootDirAt = position
		case strings.HasPrefix(name, "["):
			section = strings.Trim(name, "[] \t")
		case section == "nfsd" && value != "" && !isComment:
			overridden := func(earlier serverSetting) bool { return earlier.name == name }
			k.server = slices.DeleteFunc(k.server, overridden)
			k.server = append(k.server, serverSetting{at: position, name: name, value: value})
		}
	}
}

// checkServerSetting asks about a setting that clients' mounts may rely on, and omits any other.
func (v *importedVolume) checkServerSetting(setting serverSetting) {
	text := setting.name + "=" + setting.value
	ask := func(advice string) {
		v.remarks = append(v.remarks, newQuestion(setting.at, text+": "+advice))
	}

	enabled := !slices.Contains(falseInNFSConf, setting.value)
	isCustomPort := setting.name == "port" && !slices.Contains([]string{"0", "2049", "nfs"}, setting.value)
	isOtherTransport := setting.name == "udp" || setting.name == "rdma"
	switch {
	case isCustomPort:
		ask("clients mount with this port; remove their mount option, or set the volume's listen")
	case enabled && isOtherTransport:
		ask("Holdfast serves only TCP; change any clients that mount with this transport")
	case enabled && setting.name == "vers2":
		ask("Holdfast does not serve NFSv2; change any clients that mount with it")
	case strings.HasPrefix(setting.name, "vers"):
		v.omitted = append(v.omitted, Omission{Name: text, Why: "Holdfast serves NFS 3, 4.0, 4.1 and 4.2"})
	default:
		v.omitted = append(v.omitted, Omission{Name: text, Why: "it configures the kernel's server itself"})
	}
}

// checkKernel applies the settings of the kernel's server, which may be nil, to its exports, and
// asks about values of fsid= that gave clients other files than the paths suggest.
func (v *importedVolume) checkKernel(settings *kernelSettings) {
	root := v.nfs4Root()
	pathByFSID := map[string]string{}
	hasKernelEntries := false
	var rootless []string // the clients for which the root export may not have had fsid=0

	for i := range v.exports {
		export := &v.exports[i]
		for j := range export.Clients {
			client := &export.Clients[j]
			if !client.fromKernel {
				continue
			}
			hasKernelEntries = true
			managesGIDs := settings != nil && settings.manageGIDsAt.isSet()
			client.Options.NamedGroups = !managesGIDs

			other := pathByFSID[client.fsid]
			hasNonRootFSID := client.fsid != "" && client.fsid != "0"
			usedByOtherPath := other != "" && other != export.Path
			if hasNonRootFSID && usedByOtherPath {
				export.Ask("%s also has fsid=%s, so a client of both got the files of one for the other; "+
					"check which files it expects", other, client.fsid)
			}
			pathByFSID[client.fsid] = export.Path

			if root != nil && mayLackRoot(client, root) {
				rootless = append(rootless, client.Match)
			}
		}
	}

	slices.Sort(rootless)
	if len(rootless) > 0 {
		root.Ask("a volume has one NFSv4 root for all clients, but fsid=0 may not have applied to these, "+
			"so check their NFSv4 paths: %s", strings.Join(slices.Compact(rootless), ", "))
	}
	if hasKernelEntries {
		v.checkKernelSettings(settings)
	}
}

// mayLackRoot reports whether the old server may have given a client no NFSv4 root. The kernel
// chooses the root for each client, by the entry that matches it.
func mayLackRoot(client *Client, root *Export) bool {
	if client.fsid == "0" {
		return false
	}
	match, err := exportfs.ParseMatch(client.Match)
	if err != nil {
		return false
	}

	rootEntry := root.entryFor(match)
	return rootEntry == nil || rootEntry.fsid != "0"
}

// checkKernelSettings adds remarks about the settings of the kernel's server, which are nil if none
// were found.
func (v *importedVolume) checkKernelSettings(settings *kernelSettings) {
	if settings == nil {
		v.note("nfs.conf was not found next to the exports, so manage-gids is taken to be off. " +
			"Debian and Ubuntu turn it on: import on the old server, or copy that file too")
		return
	}

	for _, setting := range settings.server {
		v.checkServerSetting(setting)
	}
	if settings.manageGIDsAt.isSet() {
		v.remarks = append(v.remarks, newQuestion(settings.manageGIDsAt, "manage-gids: "+ManagedGroups))
	}
	if settings.rootDirAt.isSet() {
		v.remarks = append(v.remarks, newQuestion(settings.rootDirAt,
			"rootdir: the exports' files are below that directory, not at the exports' paths; copy them from there"))
	}
}
