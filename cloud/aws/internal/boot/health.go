package boot

import (
	"cmp"
	"context"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/autoscaling"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch/types"

	"holdfast/cloud/aws/internal/amazon"
)

const (
	namespace = "Holdfast"
	// metricEvery is the interval between reports of an unchanged metric.
	metricEvery = 30 * time.Second
)

// health is the result of a check of the server.
type health struct {
	problem string // empty if clients are served
	// replaceable means that a new instance might not have the problem.
	replaceable bool
}

// reporter passes the server's health on to AWS.
type reporter struct {
	client *amazon.Client
	volume string // the metric's dimension
	after  time.Duration
	say    func(text string)

	last         health
	reportedAt   time.Time
	failingSince time.Time
	condemned    bool
}

// report records a check. A failed call is repeated with the next one.
func (r *reporter) report(ctx context.Context, now time.Time, h health) {
	if h != r.last {
		r.say(cmp.Or(h.problem, "clients are served"))
		r.last = h
		r.reportedAt = time.Time{}
	}
	switch {
	case !h.replaceable:
		r.failingSince = time.Time{}
		r.condemned = false
	case r.failingSince.IsZero():
		r.failingSince = now
	}
	if now.Sub(r.reportedAt) >= metricEvery {
		value := 0.0
		if h.problem == "" {
			value = 1
		}
		_, err := r.client.CloudWatch.PutMetricData(ctx, &cloudwatch.PutMetricDataInput{Namespace: new(namespace), MetricData: []types.MetricDatum{{
			MetricName: new("Healthy"), Value: &value, Dimensions: []types.Dimension{{Name: new("Volume"), Value: &r.volume}},
		}}})
		if err != nil {
			r.say("cannot report to CloudWatch: " + amazon.Text(err))
		} else {
			r.reportedAt = now
		}
	}
	if !h.replaceable || r.condemned || now.Sub(r.failingSince) < r.after {
		return
	}
	_, err := r.client.AutoScaling.SetInstanceHealth(ctx, &autoscaling.SetInstanceHealthInput{
		InstanceId: &r.client.Instance, HealthStatus: new("Unhealthy"), ShouldRespectGracePeriod: new(false),
	})
	// An instance outside any Auto Scaling group gets a ValidationError.
	r.condemned = err == nil || amazon.Code(err) == "ValidationError"
	if err != nil {
		r.say("cannot ask Auto Scaling to replace this instance: " + amazon.Text(err))
		return
	}
	r.say("asked Auto Scaling to replace this instance")
}

func healthPermissions(scope amazon.Scope) []amazon.Permission {
	return []amazon.Permission{
		{Action: "cloudwatch:PutMetricData", Grants: []amazon.Grant{{Resource: "*", Condition: amazon.Equals("cloudwatch:namespace", namespace)}}},
		{Action: "autoscaling:SetInstanceHealth", Grants: []amazon.Grant{{Resource: "arn:*:autoscaling:*:*:autoScalingGroup:*:autoScalingGroupName/" + cmp.Or(scope.Group, "*")}}},
	}
}
