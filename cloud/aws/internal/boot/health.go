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
	client       *amazon.Client
	volume       string        // the metric's dimension
	replaceAfter time.Duration // how long the server may fail before it is replaced
	say          func(text string)

	lastHealth           health
	reportedAt           time.Time
	failingSince         time.Time
	replacementRequested bool // the replacement needs no further request
}

// report sends the result of a check to CloudWatch. If the server has had problems that a new
// instance might not have for r.replaceAfter without a break, it also asks Auto Scaling for a
// replacement. A call to AWS that fails is repeated at the next check.
func (r *reporter) report(ctx context.Context, now time.Time, current health) {
	if current != r.lastHealth {
		r.say(cmp.Or(current.problem, "clients are served"))
		r.lastHealth = current
		r.reportedAt = time.Time{} // A change is reported at once.
	}

	switch {
	case !current.replaceable:
		r.failingSince = time.Time{}
		r.replacementRequested = false
	case r.failingSince.IsZero():
		r.failingSince = now
	}

	if now.Sub(r.reportedAt) >= metricEvery {
		r.sendMetric(ctx, now, current)
	}
	failedTooLong := current.replaceable && now.Sub(r.failingSince) >= r.replaceAfter
	if failedTooLong && !r.replacementRequested {
		r.requestReplacement(ctx)
	}
}

// sendMetric tells CloudWatch whether clients are served.
func (r *reporter) sendMetric(ctx context.Context, now time.Time, current health) {
	value := 0.0
	if current.problem == "" {
		value = 1
	}

	_, err := r.client.CloudWatch.PutMetricData(ctx, &cloudwatch.PutMetricDataInput{
		Namespace: new(namespace),
		MetricData: []types.MetricDatum{{
			MetricName: new("Healthy"),
			Value:      &value,
			Dimensions: []types.Dimension{{Name: new("Volume"), Value: &r.volume}},
		}},
	})
	if err != nil {
		r.say("cannot report to CloudWatch: " + amazon.Text(err))
		return
	}
	r.reportedAt = now
}

// requestReplacement tells Auto Scaling that this instance is unhealthy.
func (r *reporter) requestReplacement(ctx context.Context) {
	_, err := r.client.AutoScaling.SetInstanceHealth(ctx, &autoscaling.SetInstanceHealthInput{
		InstanceId:               &r.client.InstanceID,
		HealthStatus:             new("Unhealthy"),
		ShouldRespectGracePeriod: new(false),
	})

	// An instance outside any Auto Scaling group gets a ValidationError, so asking again is
	// useless.
	r.replacementRequested = err == nil || amazon.Code(err) == "ValidationError"
	if err != nil {
		r.say("cannot ask Auto Scaling to replace this instance: " + amazon.Text(err))
		return
	}
	r.say("asked Auto Scaling to replace this instance")
}

// healthPermissions lists the calls of a reporter.
func healthPermissions(scope amazon.Scope) []amazon.Permission {
	metrics := amazon.Grant{Resource: "*", Condition: amazon.Equals("cloudwatch:namespace", namespace)}
	groupARN := "arn:*:autoscaling:*:*:autoScalingGroup:*:autoScalingGroupName/" + cmp.Or(scope.Group, "*")
	return []amazon.Permission{
		{Action: "cloudwatch:PutMetricData", Grants: []amazon.Grant{metrics}},
		{Action: "autoscaling:SetInstanceHealth", Grants: []amazon.Grant{{Resource: groupARN}}},
	}
}
