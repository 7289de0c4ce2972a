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
	decoder := xml.NewDecoder(strings.NewReader(text))
	root := &element{}
	open := []*element{root}
	for {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}

		outer := open[len(open)-1]
		position := c.start
		position.Line, _ = decoder.InputPos()
		switch token := token.(type) {
		case xml.StartElement:
			if len(open) > maxDepth {
				return nil, errors.New("the XML elements are nested too deeply")
			}

			inner := &element{Token: c.setup.AddWord(outer.Token, position, token.Name.Local), name: token.Name.Local}
			for _, attr := range token.Attr {
				if attr.Name.Local == "id" {
					inner.id = attr.Value
					inner.Name = inner.name + " " + attr.Value // the token's name, which remarks show
				} else {
					setting := c.setup.AddSetting(inner.Token, position, attr.Name.Local, attr.Value)
					inner.attrs = append(inner.attrs, setting)
				}
			}
			inner.attrs.Find("description").Omit(reasonComment)
			outer.children = append(outer.children, inner)
			open = append(open, inner)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			// Nothing claims text between elements, so registering it gets it reported.
			c.setup.AddWords(outer.Token, position, strings.Fields(string(token)))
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
	for _, pair := range e.find(append(path, "nvpair")...) {
		name := pair.attrs.Use("name")
		value := pair.attrs.Use("value")
		all = append(all, c.setup.AddSetting(pair.Token, pair.Position, name, value))
	}
	return all
}

// cibAttributes lists the attributes of the root element.
var cibAttributes = []string{
	"crm_feature_set", "validate-with", "epoch", "num_updates", "admin_epoch", "cib-last-written", "update-origin",
	"update-client", "update-user", "have-quorum", "dc-uuid",
}

// readXML reads a CIB, as printed by `cibadmin --query` and `pcs cluster cib`.
func (c *cib) readXML(text string) error {
	root, err := c.parseXML(text)
	if err != nil {
		return err
	}

	// The input is either a whole CIB or only its element configuration.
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
		claimIfValue(e.attrs, "type", "member", "normal")
		node := c.ensureNode(e.Position, e.attrs.Use("uname"))
		node.standby = c.values(e, "instance_attributes").Find("standby").Bool(false)
	}

	for _, e := range root.find("resources") {
		c.resources(e)
	}
	for _, e := range root.find("constraints") {
		for _, child := range e.children {
			c.constraint(child)
		}
	}

	// Claiming these sections leaves only their contents, if they have any, to be reported.
	for _, name := range []string{"fencing-topology", "acls", "tags", "alerts"} {
		root.find(name)
	}
	return nil
}

// resources reads the resources within an element and returns their IDs.
func (c *cib) resources(outer *element) (ids []string) {
	for _, child := range outer.children {
		switch child.name {
		case "primitive":
			resource := primitive{
				Token:  child.Token,
				id:     child.id,
				class:  child.attrs.Use("class"),
				kind:   child.attrs.Use("type"),
				params: c.values(child, "instance_attributes"),
				meta:   c.values(child, "meta_attributes"),
			}
			if resource.class == "ocf" {
				resource.provider = child.attrs.Use("provider")
			}
			for _, op := range child.find("operations", "op") {
				name := op.attrs.Use("name")
				attrs := slices.Concat(op.attrs, c.values(op, "instance_attributes"), c.values(op, "meta_attributes"))
				resource.ops = append(resource.ops, operation{Token: op.Token, name: name, attrs: attrs})
			}
			c.primitives = append(c.primitives, resource)
		case "group", "clone", "master":
			members := c.resources(child)
			c.sets = append(c.sets, set{
				Token:      child.Token,
				id:         child.id,
				isClone:    child.name != "group",
				promotable: child.name == "master",
				members:    members,
				meta:       c.values(child, "meta_attributes"),
			})
		default:
			continue
		}
		ids = append(ids, child.id)
	}
	return ids
}

// constraint reads a location, colocation or ordering constraint.
func (c *cib) constraint(elem *element) {
	// read reads a constraint between two resources or between sets. Its arguments are names of
	// attributes, which differ between colocations and orders. A qualifier is a role or an action.
	read := func(first, firstQualifier, second, secondQualifier, setQualifier string) constraint {
		result := constraint{Token: elem.Token, attrs: elem.attrs}
		sets := elem.find("resource_set")
		if len(sets) == 0 {
			result.members = []member{
				{id: elem.attrs.Use(first), qualifier: elem.attrs.Use(firstQualifier)},
				{id: elem.attrs.Use(second), qualifier: elem.attrs.Use(secondQualifier)},
			}
		}
		for _, set := range sets {
			result.attrs = append(result.attrs, set.attrs...)
			for _, ref := range set.find("resource_ref") {
				result.members = append(result.members, member{id: ref.id, qualifier: set.attrs.Use(setQualifier)})
			}
		}
		return result
	}

	switch elem.name {
	case "rsc_location":
		node := elem.attrs.Use("node")
		l := location{
			Token: elem.Token, id: elem.id, resource: elem.attrs.Use("rsc"), node: node,
			score: elem.attrs.Use("score"), role: elem.attrs.Use("role"), attrs: elem.attrs, usesRule: node == "",
		}
		if l.usesRule {
			l.nodeRules = xmlRules(elem)
		}
		// A location with sets applies to each of their resources.
		sets := elem.find("resource_set")
		if len(sets) == 0 {
			c.locations = append(c.locations, l)
		}
		for _, set := range sets {
			claimIfValue(set.attrs, "sequential", "true", "false") // it has no effect in a location
			for _, ref := range set.find("resource_ref") {
				member := l
				member.resource = ref.id
				member.role = cmp.Or(set.attrs.Use("role"), l.role)
				c.locations = append(c.locations, member)
			}
		}
	case "rsc_colocation":
		colocation := read("rsc", "rsc-role", "with-rsc", "with-rsc-role", "role")
		colocation.score = elem.attrs.Use("score")
		c.colocations = append(c.colocations, colocation)
	case "rsc_order":
		order := read("first", "first-action", "then", "then-action", "action")
		order.score = cmp.Or(elem.attrs.Find("kind"), elem.attrs.Find("score")).Use()
		c.orders = append(c.orders, order)
	}
}
