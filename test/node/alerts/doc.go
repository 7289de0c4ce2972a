// Package alerts tests what nodes report: alerts, notifications, metrics and activity. See package
// nodetest.
package alerts
