package pacemaker

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

// nodeRule is a location rule that only compares the node's name. Its result never changes, so it
// is another spelling of one plain location for each node that it matches.
type nodeRule struct {
	score, role string
	comparisons []comparison
	joinedByOr  bool // the comparisons are joined by "or" rather than "and"
}

// comparison is the expression "#uname eq NAME" or "#uname ne NAME".
type comparison struct {
	name  string
	equal bool
}

// add adds an expression to the rule, and reports whether it is a comparison of the node's name.
func (r *nodeRule) add(attribute, operation, value string) bool {
	if attribute != "#uname" || !oneOf(operation, "eq", "ne") || value == "" {
		return false
	}
	r.comparisons = append(r.comparisons, comparison{name: value, equal: oneOf(operation, "eq")})
	return true
}

// matches reports whether the rule applies to a node. Pacemaker ignores the case of names.
func (r *nodeRule) matches(name string) bool {
	satisfied := 0
	for _, c := range r.comparisons {
		if strings.EqualFold(c.name, name) == c.equal {
			satisfied++
		}
	}
	if r.joinedByOr {
		return satisfied > 0
	}
	return satisfied == len(r.comparisons)
}

// crmRules reads "rule [$role=ROLE] [SCORE:] EXPRESSION [and|or EXPRESSION]...", once or more. It
// returns nil unless all of the words form node rules.
func crmRules(words importer.Tokens) []nodeRule {
	var rules []nodeRule
	for words.Take("rule") {
		var rule nodeRule
		rule.role = words.TakeSettings().Use("$role")
		rule.score = cmp.Or(takeLabel(&words), "inf")

		for {
			attribute := words.Next()
			operation := strings.TrimPrefix(words.Next(), "string:")
			value := words.Next()
			if ok := rule.add(attribute, operation, value); !ok {
				return nil
			}
			// The first operator must join all expressions. Any other is left over in words.
			if len(rule.comparisons) == 1 {
				rule.joinedByOr = words.Peek() == "or"
			}

			operator := "and"
			if rule.joinedByOr {
				operator = "or"
			}
			if !words.Take(operator) {
				break
			}
		}
		rules = append(rules, rule)
	}

	if len(words) > 0 {
		return nil
	}
	return rules
}

// xmlRules is like crmRules for an element rsc_location.
func xmlRules(outer *element) []nodeRule {
	var rules []nodeRule
	for _, e := range outer.find("rule") {
		operator := e.attrs.Use("boolean-op")
		rule := nodeRule{
			score:      e.attrs.Use("score"),
			role:       e.attrs.Use("role"),
			joinedByOr: oneOf(operator, "or"),
		}

		expressions := e.find("expression")
		onlyExpressions := len(expressions) > 0 && len(expressions) == len(e.children)
		if rule.score == "" || !onlyExpressions || !oneOf(operator, "", "and", "or") {
			return nil
		}

		for _, expression := range expressions {
			attrs := expression.attrs
			isString := oneOf(attrs.Use("type"), "", "string")
			isLiteral := oneOf(attrs.Use("value-source"), "", "literal")
			if !isString || !isLiteral {
				return nil
			}

			attribute := attrs.Use("attribute")
			operation := attrs.Use("operation")
			value := attrs.Use("value")
			if ok := rule.add(attribute, operation, value); !ok {
				return nil
			}
		}
		rules = append(rules, rule)
	}
	return rules
}

// expandRules replaces the locations that have node rules with plain ones, where it can.
func (t *translation) expandRules() {
	var all []location
	for _, l := range t.locations {
		if plain := t.plainLocations(l); len(plain) > 0 {
			all = append(all, plain...)
		} else {
			all = append(all, l)
		}
	}
	t.locations = all
}

// plainLocations returns a location for each node that each rule of original matches. It returns
// nil if those nodes are unknown.
func (t *translation) plainLocations(original location) []location {
	var defined []string
	for _, n := range t.nodes {
		defined = append(defined, n.name)
	}

	var all []location
	for _, rule := range original.nodeRules {
		// The empty name equals no name in a rule, so it stands for any other node.
		if len(defined) == 0 && rule.matches("") {
			return nil // the rule applies to nodes that the source does not name
		}

		// If the source defines no nodes, the names in the rule take their place.
		candidates := slices.Clone(defined)
		for _, c := range rule.comparisons {
			isNamed := func(name string) bool { return strings.EqualFold(name, c.name) }
			if slices.ContainsFunc(candidates, isNamed) {
				continue
			}
			if len(defined) > 0 {
				original.Ask("node %q is not defined", c.name)
				continue
			}
			candidates = append(candidates, c.name)
		}

		for _, name := range candidates {
			if rule.matches(name) {
				all = append(all, location{
					Token: original.Token, id: original.id, resource: original.resource, attrs: original.attrs,
					node: name, score: rule.score, role: cmp.Or(rule.role, original.role),
				})
			}
		}
	}
	return all
}
