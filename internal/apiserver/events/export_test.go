package events

import ()

// These are exported for the tests in package events_test.
const (
	MaxWebhookMessageSize = maxWebhookMessageSize
)

var CustomerEventTypes = customerEventTypes
