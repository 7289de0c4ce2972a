package amazon

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
)

// Condition is the condition of an IAM statement: operator, key, values.
type Condition map[string]map[string][]string

// Equals returns the condition that key has one of the values.
func Equals(key string, values ...string) Condition {
	return Condition{"StringEquals": {key: values}}
}

// Permission is the right to make one call.
type Permission struct {
	Action string
	// Grants lists the resources that the call needs. If it is empty, IAM cannot restrict the call.
	Grants []Grant
	// Try makes the call in a form that changes nothing. It is nil if AWS has no such form.
	Try func(ctx context.Context, c *Client) error
}

// Grant is a set of resources.
type Grant struct {
	Resource  string
	Condition Condition
}

// Scope narrows permissions with facts that a configuration does not state. Empty fields match
// everything.
type Scope struct {
	VPC   string
	Group string // the Auto Scaling group
}

// EC2 returns the ARN of an EC2 resource in any region.
func EC2(kind, id string) string { return "arn:*:ec2:*:*:" + kind + "/" + id }

// InVPC grants all resources of a kind in the scope's VPC.
func (s Scope) InVPC(kind string) Grant {
	g := Grant{Resource: EC2(kind, "*")}
	if s.VPC != "" {
		g.Condition = Condition{"ArnLike": {"ec2:Vpc": {EC2("vpc", s.VPC)}}}
	}
	return g
}

// Instances grants the instances of the scope's Auto Scaling group.
func (s Scope) Instances() Grant {
	g := Grant{Resource: EC2("instance", "*")}
	if s.Group != "" {
		g.Condition = Equals("aws:ResourceTag/aws:autoscaling:groupName", s.Group)
	}
	return g
}

// ErrNothingToTry means that a dry run is impossible now, because the resource does not exist.
var ErrNothingToTry = errors.New("there is nothing to try it on yet")

// Verify runs p.Try, which must not be nil, and returns nil if the call would be permitted.
func (p *Permission) Verify(ctx context.Context, c *Client) error {
	if err := p.Try(ctx, c); Code(err) != "DryRunOperation" {
		return err
	}
	return nil
}

// Policy returns the IAM policy that grants exactly the given permissions.
func Policy(all []Permission) ([]byte, error) {
	type statement struct {
		Effect    string
		Action    []string
		Resource  string
		Condition Condition `json:",omitempty"`
	}
	var statements []statement
	for _, p := range slices.SortedStableFunc(slices.Values(all), func(a, b Permission) int { return strings.Compare(a.Action, b.Action) }) {
		if len(p.Grants) == 0 {
			p.Grants = []Grant{{Resource: "*"}}
		}
		for _, g := range p.Grants {
			at := slices.IndexFunc(statements, func(s statement) bool { return reflect.DeepEqual(Grant{s.Resource, s.Condition}, g) })
			if at < 0 {
				at = len(statements)
				statements = append(statements, statement{Effect: "Allow", Resource: g.Resource, Condition: g.Condition})
			}
			statements[at].Action = slices.Compact(append(statements[at].Action, p.Action))
		}
	}
	return json.MarshalIndent(struct {
		Version   string
		Statement []statement
	}{"2012-10-17", statements}, "", "  ")
}
