package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"holdfast/internal/cluster/config"
)

// Spec returns a specification with v, which has the exports of s and those entries of them that
// are not held back.
func (s *Setup) Spec(v config.VolumeSpec) *config.Spec {
	v.Exports = []config.Export{}
	for i := range s.Exports {
		e := &s.Exports[i]
		if e.waits() {
			continue
		}
		out := config.NewExport(e.Path)
		for _, c := range e.Clients {
			if !c.Held {
				out.Clients = append(out.Clients, config.Client{Match: c.Match, Options: c.Options.Strings()})
			}
		}
		v.Exports = append(v.Exports, out)
	}
	v.Complete()
	spec := s.groupSpec()
	if !s.onlyGroups() {
		spec.Volumes = []config.VolumeSpec{v}
	}
	return spec
}

// onlyGroups: there are groups, and nothing that a volume would be for.
func (s *Setup) onlyGroups() bool { return len(s.Exports) == 0 && len(s.Groups) > 0 }

// waits reports whether all of an export waits for a decision.
func (e *Export) waits() bool {
	return e.Held || !slices.ContainsFunc(e.Clients, func(c Client) bool { return !c.Held })
}

// anyAddress stands for the one that is not known yet. It is one for documentation (RFC 5737).
var anyAddress = config.Prefix(netip.MustParsePrefix("192.0.2.1/24"))

// Check holds back the exports that a cluster would refuse, each with what it would say. It returns
// an error if v is refused for itself. It also asks about clients that exports within others would
// shut out.
func (s *Setup) Check(v config.VolumeSpec) error {
	s.makeOffers(&v)
	if err := s.checkGroups(); err != nil {
		return err
	}
	s.askNested()
	if v.Address.Kind == "" {
		v.Address = config.Address{Kind: config.AddressIP, IP: anyAddress}
	}
	for {
		err := s.Spec(v).Validate()
		var wrong config.Errors
		if !errors.As(err, &wrong) {
			return err
		}
		if !s.hold(wrong) {
			return err
		}
	}
}

// hold holds back the exports that errors are about, and reports whether there are any.
func (s *Setup) hold(wrong config.Errors) bool {
	var live []*Export // as Spec counts them
	for i := range s.Exports {
		if e := &s.Exports[i]; !e.waits() {
			live = append(live, e)
		}
	}
	found := false
	for _, w := range wrong {
		var volume, at int
		if n, _ := fmt.Sscanf(w.Key, "volumes[%d].exports[%d]", &volume, &at); n == 2 && at < len(live) {
			live[at].Ask("%s", w.Message)
			live[at].Held, found = true, true
		}
	}
	return found
}

// File returns the file that gives v the exports of s, and how many remarks ask for a decision.
// Where v has no address, a comment says how to fill it in.
func (s *Setup) File(v config.VolumeSpec) (text []byte, asks int) {
	var w, b writer // the head, which depends on the body, and that
	b.remarks("", s.Remarks)
	b.nodes(s)
	if s.onlyGroups() {
		b.line("volumes: []")
		b.groups(s)
		b.leftOut(s)
		w.groupHead(b.asks, s.Outage)
		return []byte(w.String() + b.String()), b.asks
	}
	b.line("volumes:")
	b.line("  - name: %s", config.Quote(v.Name))
	b.address(&v.Address)
	switch {
	case len(s.Exports) == 0:
		b.line("    exports: []")
	case !slices.ContainsFunc(s.Exports, func(e Export) bool { return !e.waits() }):
		b.line("    exports: [] # take the [] away with the first # below")
	default:
		b.line("    exports:")
	}
	for i := range s.Exports {
		b.export(&s.Exports[i])
	}
	b.groups(s)
	b.leftOut(s)
	w.head(&v, b.asks)
	return []byte(w.String() + b.String()), b.asks
}

// writer writes the file, and counts the remarks that ask.
type writer struct {
	strings.Builder
	asks int
}

func (w *writer) line(format string, args ...any) {
	fmt.Fprintf(w, format, args...)
	w.WriteByte('\n')
}

// comment writes a line of a comment, whatever a file's author has put into the words that it
// repeats.
func (w *writer) comment(indent, format string, args ...any) {
	w.line("%s# %s", indent, printable(fmt.Sprintf(format, args...)))
}

// printable replaces what could end a comment, or that no terminal should get.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, s)
}

// head says what the file is, and what to do with it.
func (w *writer) head(v *config.VolumeSpec, asks int) {
	w.comment("", "For `holdfast apply`: what another server exports, by `holdfast import`. No data is moved by this. What to do now:")
	step := 0
	next := func(format string, args ...any) {
		step++
		w.comment("", "%d. "+format, append([]any{step}, args...)...)
	}
	if asks > 0 {
		next("Decide what has a \"!\" below: it was not understood, or is not as it was. What waits for that is behind a #;")
		w.comment("", "   meanwhile broader entries count for these clients, if there are any.")
	}
	if v.Address.Kind == "" {
		next("Fill in the address.")
	}
	next("`holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add this one to the file")
	w.comment("", "   that `holdfast export-config` prints.")
	next("For each export, let the old server in as root, mount it there, and copy the files with `rsync -aHSX --numeric-ids`")
	w.comment("", "   or `cp -a`: `holdfast export set %s PATH --add-client 'OLDSERVER:rw,no_root_squash'`.", v.Name)
	w.comment("", "   ACLs are lost, which can widen access: `getfacl -R -s -p PATH` on the old server lists them.")
	next("Let the clients mount the new address.")
	w.WriteByte('\n')
}

func (w *writer) address(a *config.Address) {
	if a.Kind == "" {
		w.comment("    ", "One of the clients' network that no machine has yet, with the length of the network's prefix:")
		w.line("    # address: {kind: ip, ip: 10.0.0.50/24}")
		return
	}
	also := ""
	for _, m := range a.Also {
		also += ", " + config.Quote(m.IP.String())
	}
	if also != "" {
		also = ", also: [" + also[2:] + "]"
	}
	w.line("    address: {kind: %s, ip: %s%s}", a.Kind, config.Quote(a.IP.String()), also)
}

func (w *writer) remark(indent string, r Remark) {
	mark := ""
	if r.Asks {
		w.asks++
		mark = "! "
	}
	w.comment(indent, "%s%v: %s", mark, r.Place, r.Text)
}

// export writes an export. One that is held back is a comment as a whole, below all that there is
// to say of it, so that it takes one change of an editor to bring it back.
func (w *writer) export(e *Export) {
	const indent = "      "
	off := ""
	w.remarks(indent, e.Remarks)
	if e.waits() {
		off = "# "
		for _, c := range e.Clients {
			w.remarks(indent, c.Remarks)
		}
	}
	w.entry(indent+off, "- path: "+config.Quote(e.Path), e.Place, e.LeftOut)
	w.line("%s  clients:", indent+off)
	for _, c := range e.Clients {
		at := indent + off + "    "
		if off == "" {
			w.remarks(at, c.Remarks)
			if c.Held {
				at += "# "
			}
		}
		w.entry(at, fmt.Sprintf("- {match: %s, options: [%s]}", config.Quote(c.Match), strings.Join(c.Options.Strings(), ", ")), c.Place, c.LeftOut)
	}
}

func (w *writer) remarks(indent string, all []Remark) {
	for _, r := range all {
		w.remark(indent, r)
	}
}

// entry writes a line with its origin behind it.
func (w *writer) entry(indent, text string, at Place, without []Word) {
	origin := at.String()
	if len(without) > 0 {
		var names []string
		for _, o := range without {
			names = append(names, o.Name)
		}
		origin += ", without " + strings.Join(names, ", ")
	}
	if strings.Contains(indent, "#") {
		text = printable(text)
	}
	w.line("%s%s # %s", indent, text, printable(origin))
}

// leftOut explains the words that were left out, each once.
func (w *writer) leftOut(s *Setup) {
	all := slices.Clone(s.LeftOut)
	for _, e := range s.Exports {
		all = append(all, e.LeftOut...)
		for _, c := range e.Clients {
			all = append(all, c.LeftOut...)
		}
	}
	for _, g := range s.Groups {
		all = append(all, g.LeftOut...)
		for _, r := range g.Resources {
			all = append(all, r.LeftOut...)
		}
	}
	width := 0
	for i := range all {
		all[i].Name, _, _ = strings.Cut(all[i].Name, "=")
		width = max(width, len(all[i].Name))
	}
	if len(all) == 0 {
		return
	}
	slices.SortFunc(all, func(a, b Word) int { return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name)) })
	all = slices.CompactFunc(all, func(a, b Word) bool { return strings.EqualFold(a.Name, b.Name) })
	w.line("\n# Left out, as it changes nothing here:")
	for _, o := range all {
		w.comment("", "  %-*s  %s", width, o.Name, o.Why)
	}
}
