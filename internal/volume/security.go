package volume

// Rule returns the rule for an export, and false if the client has no access to it or the request
// lacks the protection that the export demands.
func (r *Request) Rule(export uint32) (Rule, bool) {
	listed, ok := r.Listed(export)
	if !ok {
		return Rule{}, false
	}
	return r.Apply(listed)
}

// Apply returns a result of Listed as it applies to the request, and false if the request lacks the
// protection that it demands.
func (r *Request) Apply(listed Rule) (Rule, bool) {
	if rule, ok := listed.For(r.Call.Auth.Flavor); ok && !listed.Security.Refused.Has(r.Transport) {
		return rule, true
	}
	return Rule{}, false
}

// Listed returns the rule for an export whose client list has the client, regardless of the
// request's protection. It gives no right to the export's files. A long list of rules must be
// sorted by export, as the leader's are.
func (r *Request) Listed(export uint32) (Rule, bool) {
	rules := r.Rules
	for len(rules) > 16 {
		if half := len(rules) / 2; rules[half].Export <= export {
			rules = rules[half:]
		} else {
			rules = rules[:half]
		}
	}
	for i := range rules {
		if rules[i].Export == export {
			return rules[i], true
		}
	}
	return Rule{}, false
}
