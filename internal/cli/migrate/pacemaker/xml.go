package pacemaker

import (
	"encoding/xml"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// element is an XML element and the line on which it starts.
type element struct {
	at       migrate.Position
	name     string
	attrs    map[string]string
	children []*element
}

// maxDepth limits the nesting of elements. Real configurations are about a tenth as deep.
const maxDepth = 100

// parseXML returns the root element.
func parseXML(name, text string) (*element, error) {
	d := xml.NewDecoder(strings.NewReader(text))
	d.Strict = true
	root := &element{}
	open := []*element{root}
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}
		switch t := token.(type) {
		case xml.StartElement:
			line, _ := d.InputPos()
			e := &element{at: migrate.Position{File: name, Line: line}, name: t.Name.Local, attrs: map[string]string{}}
			for _, a := range t.Attr {
				e.attrs[a.Name.Local] = a.Value
			}
			if len(open) > maxDepth {
				return nil, errors.New("the XML elements are nested too deeply")
			}
			outer := open[len(open)-1]
			outer.children = append(outer.children, e)
			open = append(open, e)
		case xml.EndElement:
			open = open[:len(open)-1]
		}
	}
	if len(root.children) == 0 {
		return nil, errors.New("the file contains no XML elements")
	}
	return root.children[0], nil
}

// find returns the elements at the given path of names.
func (e *element) find(path ...string) []*element {
	found := []*element{e}
	for _, name := range path {
		var next []*element
		for _, f := range found {
			for _, c := range f.children {
				if c.name == name {
					next = append(next, c)
				}
			}
		}
		found = next
	}
	return found
}

// values returns the name-value pairs in e's attribute sets of the given kind.
func (e *element) values(kind string) pairs {
	var all pairs
	for _, nv := range e.find(kind, "nvpair") {
		all = append(all, migrate.Param{Name: nv.attrs["name"], Value: nv.attrs["value"]})
	}
	return all
}

// readXML reads a CIB, as printed by `cibadmin --query` and `pcs cluster cib`.
func readXML(s *migrate.Setup, name, text string) (*cib, error) {
	root, err := parseXML(name, text)
	if err != nil {
		return nil, err
	}
	if root.name == "cib" {
		if inner := root.find("configuration"); len(inner) > 0 {
			root = inner[0]
		}
	}
	if root.name != "configuration" {
		return nil, errors.New("this is not a Pacemaker configuration; import the output of `cibadmin --query`")
	}
	c := &cib{at: root.at}
	for _, e := range root.find("crm_config") {
		c.properties = append(c.properties, e.values("cluster_property_set")...)
	}
	for _, e := range root.find("rsc_defaults") {
		c.defaults = append(c.defaults, e.values("meta_attributes")...)
	}
	for _, e := range root.find("op_defaults") {
		c.opDefaults = append(c.opDefaults, e.values("meta_attributes")...)
	}
	for _, e := range root.find("nodes", "node") {
		c.nodes = append(c.nodes, node{at: e.at, name: e.attrs["uname"], standby: isTrue(e.values("instance_attributes").get("standby"))})
	}
	for _, e := range root.find("resources") {
		for _, r := range e.children {
			c.resource(s, r)
		}
	}
	for _, e := range root.find("constraints") {
		for _, k := range e.children {
			c.constraint(s, k)
		}
	}
	for _, name := range []string{"fencing-topology", "acls", "tags", "alerts"} {
		for _, e := range root.find(name) {
			if len(e.children) > 0 {
				s.Ask(e.at, "%s: no known equivalent in Holdfast", name)
			}
		}
	}
	return c, nil
}

// resource reads a child of the resources element and returns its ID.
func (c *cib) resource(s *migrate.Setup, e *element) string {
	id := e.attrs["id"]
	meta := e.values("meta_attributes")
	switch e.name {
	case "primitive":
		p := primitive{at: e.at, id: id, class: e.attrs["class"], provider: e.attrs["provider"], kind: e.attrs["type"], params: e.values("instance_attributes"), meta: meta}
		if e.attrs["template"] != "" {
			s.Ask(e.at, "%s uses the template %s, but templates are not supported; enter its resource agent here", id, e.attrs["template"])
		}
		for _, op := range e.find("operations", "op") {
			o := operation{name: op.attrs["name"]}
			for _, key := range slices.Sorted(maps.Keys(op.attrs)) {
				o.attrs = append(o.attrs, migrate.Param{Name: key, Value: op.attrs[key]})
			}
			p.ops = append(p.ops, o)
		}
		c.primitives = append(c.primitives, p)
	case "group", "clone", "master":
		k := set{at: e.at, id: id, clone: e.name != "group", promotable: e.name == "master" || isTrue(meta.get("promotable")), meta: meta}
		for _, m := range e.children {
			if m.name == "primitive" || m.name == "group" {
				k.members = append(k.members, c.resource(s, m))
			}
		}
		c.sets = append(c.sets, k)
	default:
		s.Ask(e.at, "%s %s: no known equivalent in Holdfast", e.name, id)
	}
	return id
}

func (c *cib) constraint(s *migrate.Setup, e *element) {
	id, score := e.attrs["id"], e.attrs["score"]
	switch e.name {
	case "rsc_location":
		c.locations = append(c.locations, location{at: e.at, id: id, resource: e.attrs["rsc"], node: e.attrs["node"], score: score, rule: e.attrs["node"] == "" || e.attrs["rsc"] == ""})
	case "rsc_colocation":
		names := []string{e.attrs["rsc"], e.attrs["with-rsc"]}
		for _, ref := range e.find("resource_set", "resource_ref") {
			names = append(names, ref.attrs["id"])
		}
		c.colocations = append(c.colocations, constraint{at: e.at, id: id, score: score, names: names, unsupported: len(e.children) > 0})
	case "rsc_order":
		if kind := e.attrs["kind"]; kind != "" {
			score = kind
		}
		c.orders = append(c.orders, constraint{at: e.at, id: id, score: score, names: []string{e.attrs["first"], e.attrs["then"]}, unsupported: len(e.children) > 0})
	default:
		s.Ask(e.at, "%s %s: no known equivalent in Holdfast", e.name, id)
	}
}
