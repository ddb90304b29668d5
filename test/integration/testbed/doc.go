// Package testbed is the harness of the tests that run authd as real processes. It has what several
// of their packages need. A helper that only one package needs stays in that package.
//
// Most tests first enter a lab, which is a network of their own; see package testnet. There they
// start as many of these parts as they need, which all stop when the test ends:
//
//	l := testnet.EnterLab(t)
//	if l == nil {
//		return // the test has run in the lab
//	}
//	c := testbed.StartCluster(l, testbed.Build(l, ""))
//	world := testbed.StartInternet(c)
//	d := c.AddDomain(testbed.CNAMEDomain, "cname")
//	world.ServeCustomerZones(map[string]string{"customer2.test.": testbed.CustomerRecords(d)})
//	testbed.StartResolver(l)
//	message, _ := c.SignMessage(1, d.Name)
//	signers, err := testbed.NewVerifier(l, testbed.Msgauth|testbed.DKIMPy, nil).Verify(message)
//
// # The cluster
//
// [Build] builds the program, and [StartCluster] starts three nodes. The methods of a [Cluster]
// call the API and the CLI, kill and restart nodes, and wait until a change has taken effect. They
// fail the test, except for those whose names begin with Try. Only a test of "authd init", of the
// packages or of the demo starts nodes in another way, because that is its subject.
//
// # DNS
//
// [StartInternet] surrounds a cluster with the root, two top-level domains and the customers' name
// servers. A test that needs another arrangement builds it with [StartNameServer] and [StartRelay].
// Receivers and nodes ask the resolver that [StartResolver] starts, and so does [LookupTXT].
//
// # Mail
//
// [StartMailHost] starts a mail server that signs with authd's keys. A test hands it a message with
// [Submit], and finds that in the [Inbox]. A [Verifier] judges the signatures, and [CheckSPF] the
// envelope, with programs that know nothing of authd.
package testbed
