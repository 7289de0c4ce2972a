package config

import (
	"fmt"
	"strconv"
)

// ParseSpec validates a specification in YAML or JSON and fills in the defaults. file is the name
// to use in messages. Problems are returned as Errors. Use CheckAgainst to check that the named
// nodes exist.
func ParseSpec(file string, text []byte) (*Spec, error) {
	spec, err := parseSpec(newDecoder(file, text), text)
	if err != nil {
		return nil, err
	}
	return spec, nil
}

// parseSpec decodes, checks and completes a specification.
func parseSpec(d *decoder, text []byte) (*Spec, error) {
	spec := new(Spec)
	d.parse(text, spec)

	// The empty key stands for the whole file.
	hasValues := len(d.positions) > 0
	fullyDecoded := !d.hasError[""] && d.valueCount <= maxValues
	if hasValues && fullyDecoded {
		d.checkSpec(spec)
	}

	for i := range spec.Volumes {
		spec.Volumes[i].Complete()
	}
	return spec, d.result()
}

// Validate validates a specification that does not come from a file, and returns Errors without
// line numbers, or nil. Volumes must be complete; see VolumeSpec.Complete.
func (s *Spec) Validate() error {
	// The checks run while a file is decoded, so s is written out and read back.
	text := s.YAML()
	d := newDecoder("" /* file */, text)
	d.generated = true
	parsed, err := parseSpec(d, text)
	if err != nil {
		return err
	}

	// As a last line of defense, check that all values survived the YAML round trip. Valid input
	// always does.
	complete := s.Clone()
	for i := range complete.Volumes {
		complete.Volumes[i].Complete()
	}
	if changes := Diff(complete, parsed); len(changes) > 0 {
		return Errors{{Key: changes[0].Key, Message: strconv.Quote(changes[0].Old) + " cannot be written to a file"}}
	}
	return nil
}

// CheckAgainst returns Errors for the nodes that s names but that have not joined, or nil. The
// errors have no line numbers; Locate adds them.
func (s *Spec) CheckAgainst(nodes []string) error {
	known := make(map[string]bool, len(nodes))
	for _, n := range nodes {
		known[n] = true
	}

	checker := newChecker()
	check := func(key, name string) {
		if known[name] {
			return
		}
		if len(nodes) == 0 {
			checker.failAt(key, "node %q not found; no nodes have joined", name)
			return
		}
		introduction := wording{inFile: "the nodes are", inForm: "the nodes are"}
		checker.failUnknownNode(key, name, nodes, "node %q not found", introduction)
	}

	for i := range s.Nodes {
		check(fmt.Sprintf("nodes[%d].name", i), s.Nodes[i].Name)
	}
	for i := range s.Volumes {
		for j, name := range s.Volumes[i].Nodes {
			check(fmt.Sprintf("volumes[%d].nodes[%d]", i, j), name)
		}
		for j, name := range s.Volumes[i].Prefer {
			check(fmt.Sprintf("volumes[%d].prefer[%d]", i, j), name)
		}
	}
	for i := range s.Groups {
		for j, name := range s.Groups[i].Nodes {
			check(fmt.Sprintf("groups[%d].nodes[%d]", i, j), name)
		}
		for j, name := range s.Groups[i].Prefer {
			check(fmt.Sprintf("groups[%d].prefer[%d]", i, j), name)
		}
	}

	return checker.result()
}

// CheckCluster returns an error if s is for a cluster other than the named one.
func (s *Spec) CheckCluster(name string) error {
	if s.Cluster == "" || s.Cluster == name {
		return nil
	}
	message := fmt.Sprintf("this file is for cluster %q, not %q; to apply it anyway, change or remove this key",
		s.Cluster, name)
	return Errors{{Key: "cluster", Message: message}}
}

// hint implements hinter.
func (*Spec) hint(key string) string {
	if declared[Local](key) != nil {
		return "it belongs in the node's own configuration file, " + DefaultLocalPath
	}

	switch key {
	case "timing":
		return "the timing adapts by itself, and its floor is the setting tick"
	case "node":
		return "the same file applies to all nodes, so remove this key"
	}
	return ""
}

// hint implements hinter.
func (*NodeSpec) hint(key string) string {
	switch key {
	case "id", "peer", "address", "admin", "role":
		return "a node reports this itself when it joins, so remove this key"
	}
	return ""
}

// hint implements hinter.
func (*VolumeSpec) hint(key string) string {
	switch key {
	case "id":
		return "the cluster assigns volume IDs, so remove this key"
	case "replicas":
		return `did you mean "copies"?`
	case "quota", "limit":
		return `did you mean "size"?`
	}
	return ""
}

// hint implements hinter.
func (*Address) hint(key string) string {
	if key == "interface" {
		return `did you mean "device"?`
	}
	return ""
}

// hint implements hinter with the same advice as for an Address.
func (*ExtraAddress) hint(key string) string { return (*Address)(nil).hint(key) }
