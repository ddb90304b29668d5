// Package connector implements authd-connector, which keeps the domains and DKIM keys at mail
// vendors in sync with a cluster.
//
// A vendor is a mail service that receives its keys over HTTP. The connector sends them, so the
// vendor's credentials never reach the nodes. If a vendor signs with its own keys, the connector
// has authd publish that vendor's records instead. The connector is a separate program so that
// authd links no vendor's SDK.
//
// The connector keeps no list of tasks. It compares each domain at the vendor with the cluster's
// current data, so neither a restarted connector nor a second one needs a lock. High-volume domains
// get no priority, because the old key stays valid until the vendor has the next one.
//
// Read [vendor] for the interface that each vendor implements, and [reconciler] for the main loop.
// deploy/connector.toml documents the configuration file.
package connector
