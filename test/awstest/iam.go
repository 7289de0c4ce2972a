package awstest

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// policy is an IAM policy, in the subset of the language that holdfast-aws prints.
type policy struct {
	Statement []statement
}

type statement struct {
	Effect    string
	Action    []string
	Resource  string
	Condition map[string]map[string][]string // by operator, then by key
}

// resource is something that a call needs permission for, with the keys that conditions can test.
type resource struct {
	arn  string
	keys map[string]string
}

// SetPolicy makes the cloud refuse the calls that the policy does not allow. Without a policy, it
// allows all calls.
func (c *Cloud) SetPolicy(text []byte) error {
	parsed := new(policy)
	if err := json.Unmarshal(text, parsed); err != nil {
		return err
	}
	c.Change(func() { c.policy = parsed })
	return nil
}

// matches reports whether text matches a pattern in which * stands for anything.
func matches(pattern, text string) bool {
	expression := strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*")
	return regexp.MustCompile("^" + expression + "$").MatchString(text)
}

// allows reports whether the action is allowed on all resources. An action without resources needs
// a statement for "*". A nil policy allows everything.
func (p *policy) allows(action string, needs ...resource) bool {
	if p == nil {
		return true
	}
	if len(needs) == 0 {
		needs = []resource{{arn: "*"}}
	}

	for _, need := range needs {
		if !slices.ContainsFunc(p.Statement, func(s statement) bool { return s.allows(action, need) }) {
			return false
		}
	}
	return true
}

// allows reports whether the statement allows an action on a resource.
func (s statement) allows(action string, need resource) bool {
	if s.Effect != "Allow" || !slices.Contains(s.Action, action) || !matches(s.Resource, need.arn) {
		return false
	}

	for operator, keys := range s.Condition {
		for key, values := range keys {
			if !need.satisfies(operator, key, values) {
				return false
			}
		}
	}
	return true
}

// satisfies evaluates one condition. An operator that the model does not know is never satisfied.
func (r resource) satisfies(operator, key string, values []string) bool {
	have, present := r.keys[key]
	switch operator {
	case "StringEquals", "ForAllValues:StringEquals":
		return present && slices.Contains(values, have)
	case "ArnLike":
		return slices.ContainsFunc(values, func(pattern string) bool { return matches(pattern, have) })
	default:
		return false
	}
}

const account = "123456789012"

func ec2ARN(kind, id string) string {
	return "arn:aws:ec2:" + Region + ":" + account + ":" + kind + "/" + id
}

func (c *Cloud) inVPC(kind, id string) resource {
	return resource{arn: ec2ARN(kind, id), keys: map[string]string{"ec2:Vpc": ec2ARN("vpc", c.VPC)}}
}

// tagged returns a resource whose keys are the tags, each with the prefix before its name.
func tagged(arn, prefix string, tags map[string]string) resource {
	r := resource{arn: arn, keys: map[string]string{}}
	for key, value := range tags {
		r.keys[prefix+key] = value
	}
	return r
}

func (v *Volume) resource() resource {
	return tagged(ec2ARN("volume", v.ID), "aws:ResourceTag/", v.Tags)
}

func (i *Instance) resource() resource {
	return tagged(ec2ARN("instance", i.ID), "aws:ResourceTag/", map[string]string{"aws:autoscaling:groupName": i.Group})
}

func snapshotARN(id string) string { return "arn:aws:ec2:" + Region + "::snapshot/" + id }

func (s *snapshot) resource() resource {
	r := tagged(snapshotARN(s.id), "aws:ResourceTag/", s.tags)
	r.keys["ec2:ParentVolume"] = ec2ARN("volume", s.volume)
	return r
}
