package pacemaker

import (
	"cmp"
	"encoding/xml"
	"errors"
	"io"
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

// element is an XML element.
type element struct {
	*importer.Token
	name, id string
	attrs    importer.Tokens // without the ID
	children []*element
}

// maxDepth limits the nesting of elements. Real configurations are about a tenth as deep.
const maxDepth = 100

// parseXML returns the root element.
func (c *cib) parseXML(text string) (*element, error) {
	d := xml.NewDecoder(strings.NewReader(text))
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
		outer, at := open[len(open)-1], c.at
		at.Line, _ = d.InputPos()
		switch t := token.(type) {
		case xml.StartElement:
			if len(open) > maxDepth {
				return nil, errors.New("the XML elements are nested too deeply")
			}
			e := &element{Token: c.s.Word(outer.Token, at, t.Name.Local), name: t.Name.Local}
			for _, a := range t.Attr {
				if a.Name.Local == "id" {
					e.id = a.Value
					e.Name = e.name + " " + a.Value
				} else {
					e.attrs = append(e.attrs, c.s.Setting(e.Token, at, a.Name.Local, a.Value))
				}
			}
			e.attrs.Find("description").Omit(isComment)
			outer.children = append(outer.children, e)
			open = append(open, e)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			c.s.Words(outer.Token, at, strings.Fields(string(t)))
		}
	}
	if len(root.children) == 0 {
		return nil, errors.New("the file contains no XML elements")
	}
	return root.children[0], nil
}

// find claims and returns the elements at the given path of names.
func (e *element) find(path ...string) []*element {
	if len(path) == 0 {
		return []*element{e}
	}
	var found []*element
	for _, c := range e.children {
		if c.name == path[0] {
			c.Use()
			found = append(found, c.find(path[1:]...)...)
		}
	}
	return found
}

// values returns the name-value pairs in the attribute sets at the given path below e.
func (c *cib) values(e *element, path ...string) importer.Tokens {
	var all importer.Tokens
	for _, nv := range e.find(append(path, "nvpair")...) {
		all = append(all, c.s.Setting(nv.Token, nv.Position, nv.attrs.Use("name"), nv.attrs.Use("value")))
	}
	return all
}

// cibAttributes lists the attributes of the root element.
var cibAttributes = []string{
	"crm_feature_set", "validate-with", "epoch", "num_updates", "admin_epoch", "cib-last-written", "update-origin", "update-client", "update-user", "have-quorum", "dc-uuid",
}

// readXML reads a CIB, as printed by `cibadmin --query` and `pcs cluster cib`.
func (c *cib) readXML(text string) error {
	root, err := c.parseXML(text)
	if err != nil {
		return err
	}
	root.Use()
	if inner := root.find("configuration"); root.name == "cib" && len(inner) == 1 {
		for _, name := range cibAttributes {
			root.attrs.Find(name).Omit("it describes the file, not the cluster")
		}
		for _, e := range root.find("status") {
			e.Omit("Holdfast finds out itself what is running")
		}
		root = inner[0]
	}
	if root.name != "configuration" {
		return errors.New("this is not a Pacemaker configuration; import the output of `cibadmin --query`")
	}
	c.properties = c.values(root, "crm_config", "cluster_property_set")
	c.defaults = c.values(root, "rsc_defaults", "meta_attributes")
	c.opDefaults = c.values(root, "op_defaults", "meta_attributes")
	for _, e := range root.find("nodes", "node") {
		ifValue(e.attrs, "type", "member", "normal")
		c.node(e.Position, e.attrs.Use("uname")).standby = c.values(e, "instance_attributes").Find("standby").Bool(false)
	}
	for _, e := range root.find("resources") {
		c.resources(e)
	}
	for _, e := range root.find("constraints") {
		for _, k := range e.children {
			c.constraint(k)
		}
	}
	for _, name := range []string{"fencing-topology", "acls", "tags", "alerts"} {
		root.find(name) // these may be present but empty
	}
	return nil
}

// resources reads the resources within an element and returns their IDs.
func (c *cib) resources(outer *element) (ids []string) {
	for _, e := range outer.children {
		switch e.name {
		case "primitive":
			p := primitive{Token: e.Token, id: e.id, class: e.attrs.Use("class"), kind: e.attrs.Use("type"), params: c.values(e, "instance_attributes"), meta: c.values(e, "meta_attributes")}
			if p.class == "ocf" {
				p.provider = e.attrs.Use("provider")
			}
			for _, op := range e.find("operations", "op") {
				p.ops = append(p.ops, operation{op.Token, op.attrs.Use("name"), slices.Concat(op.attrs, c.values(op, "instance_attributes"), c.values(op, "meta_attributes"))})
			}
			c.primitives = append(c.primitives, p)
		case "group", "clone", "master":
			members := c.resources(e)
			c.sets = append(c.sets, set{Token: e.Token, id: e.id, clone: e.name != "group", promotable: e.name == "master", members: members, meta: c.values(e, "meta_attributes")})
		default:
			continue
		}
		ids = append(ids, e.id)
	}
	return ids
}

func (c *cib) constraint(e *element) {
	// read reads a constraint between two resources or between sets. The arguments name the
	// attributes with the first resource, its qualifier, the second, its qualifier, and that of a
	// set.
	read := func(first, firstAs, second, secondAs, setAs string) constraint {
		k := constraint{Token: e.Token, attrs: e.attrs}
		sets := e.find("resource_set")
		if len(sets) == 0 {
			k.members = []member{{e.attrs.Use(first), e.attrs.Use(firstAs)}, {e.attrs.Use(second), e.attrs.Use(secondAs)}}
		}
		for _, set := range sets {
			k.attrs = append(k.attrs, set.attrs...)
			for _, ref := range set.find("resource_ref") {
				k.members = append(k.members, member{ref.id, set.attrs.Use(setAs)})
			}
		}
		return k
	}
	switch e.name {
	case "rsc_location":
		node := e.attrs.Use("node")
		l := location{
			Token: e.Token, id: e.id, resource: e.attrs.Use("rsc"), node: node,
			score: e.attrs.Use("score"), role: e.attrs.Use("role"), attrs: e.attrs, rule: node == "",
		}
		if l.rule {
			l.nodeRules = xmlRules(e)
		}
		c.locations = append(c.locations, l)
	case "rsc_colocation":
		k := read("rsc", "rsc-role", "with-rsc", "with-rsc-role", "role")
		k.score = e.attrs.Use("score")
		c.colocations = append(c.colocations, k)
	case "rsc_order":
		k := read("first", "first-action", "then", "then-action", "action")
		k.score = cmp.Or(e.attrs.Find("kind"), e.attrs.Find("score")).Use()
		c.orders = append(c.orders, k)
	}
}
