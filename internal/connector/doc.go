// Package connector implements authd-connector, which keeps the domains and DKIM keys at mail
// vendors in step with a cluster.
//
// A vendor is a mail server that receives its keys over HTTP. The connector sends them, so the
// vendor's credentials never reach the nodes. A vendor that signs with its own keys instead has the
// connector publish its records. This is a separate program so that authd links no vendor's SDK.
//
// The connector keeps no list of work. It compares each domain at the vendor with the cluster's
// current data, so neither a restarted connector nor a second one needs a lock. Busy domains get no
// priority: the old key stays valid until the vendor has the next one.
//
// Read vendor.go for what a vendor must implement, and queue.go for the main loop.
// deploy/connector.toml documents the configuration file.
package connector
