package amazon

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
)

// Condition is the condition of an IAM statement. It holds the accepted values by operator, such as
// StringEquals, and then by the key that is tested.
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

// Grant is the set of resources whose ARNs match the pattern in Resource, and that meet the
// Condition, if there is one.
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

// EC2ARN returns the ARN of an EC2 resource in any region.
func EC2ARN(kind, id string) string { return "arn:*:ec2:*:*:" + kind + "/" + id }

// InVPC grants all resources of a kind in the scope's VPC.
func (s Scope) InVPC(kind string) Grant {
	grant := Grant{Resource: EC2ARN(kind, "*")}
	if s.VPC != "" {
		grant.Condition = Condition{"ArnLike": {"ec2:Vpc": {EC2ARN("vpc", s.VPC)}}}
	}
	return grant
}

// Instances grants the instances of the scope's Auto Scaling group.
func (s Scope) Instances() Grant {
	grant := Grant{Resource: EC2ARN("instance", "*")}
	if s.Group != "" {
		grant.Condition = Equals("aws:ResourceTag/aws:autoscaling:groupName", s.Group)
	}
	return grant
}

// ErrNothingToTry means that a dry run is impossible now, because the resource does not exist.
var ErrNothingToTry = errors.New("there is nothing to try it on yet")

// Verify runs p.Try, which must not be nil, and returns nil if the call would be permitted.
func (p *Permission) Verify(ctx context.Context, c *Client) error {
	// AWS answers a permitted dry run with this error code.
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
	type document struct {
		Version   string
		Statement []statement
	}

	// Sorting puts the repetitions of an action side by side, where Compact removes them.
	byAction := func(a, b Permission) int { return strings.Compare(a.Action, b.Action) }
	sorted := slices.SortedStableFunc(slices.Values(all), byAction)

	// Each distinct grant becomes one statement, with all the actions that need it.
	var statements []statement
	for _, permission := range sorted {
		if len(permission.Grants) == 0 {
			permission.Grants = []Grant{{Resource: "*"}}
		}
		for _, grant := range permission.Grants {
			i := slices.IndexFunc(statements, func(s statement) bool {
				return reflect.DeepEqual(Grant{Resource: s.Resource, Condition: s.Condition}, grant)
			})
			if i < 0 {
				i = len(statements)
				statements = append(statements, statement{
					Effect:    "Allow",
					Resource:  grant.Resource,
					Condition: grant.Condition,
				})
			}
			statements[i].Action = slices.Compact(append(statements[i].Action, permission.Action))
		}
	}

	const languageVersion = "2012-10-17"
	return json.MarshalIndent(document{Version: languageVersion, Statement: statements}, "", "  ")
}
