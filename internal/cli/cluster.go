package cli

import (
	"os"
	"path/filepath"
	"time"

	"authd/api"
)

// clusterCmd implements "authd cluster".
type clusterCmd struct {
	clientFlags

	Status      clusterStatusCmd      `cmd:"" help:"Show cluster health, open issues and how to resolve them."`
	ConfirmTime clusterConfirmTimeCmd `cmd:"" help:"Confirm that the nodes' clocks are correct after a large jump."`
	RotateCA    clusterRotateCACmd    `cmd:"" name:"rotate-ca" help:"Replace the CA that issues node certificates."`
}

func (clusterCmd) Help() string {
	return `    authd cluster status
    authd cluster rotate-ca ./new-ca
`
}

type clusterConfirmTimeCmd struct {
	Time time.Time `arg:"" format:"2006-01-02T15:04Z07:00" help:"Current time, such as 2027-03-30T14:05Z. It must be within an hour of the nodes' clocks."`
}

func (clusterConfirmTimeCmd) Help() string {
	return `The cluster keeps its own time, and does not follow a large jump of the nodes' clocks. If the jump is
real, because all nodes were off for more than a day or were suspended, "authd status" asks for this
command. It cannot be undone, because cluster time never moves back. Save a backup first, and take
the time from a source other than the nodes.

    authd cluster confirm-time 2027-03-30T14:05Z
`
}

func (c *clusterConfirmTimeCmd) Run(s *session) error {
	if err := s.api.ConfirmTime(s.Ctx, api.TimeConfirmation{CurrentTime: c.Time}); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "the nodes' clocks are confirmed")
}

type clusterRotateCACmd struct {
	Dir string `arg:"" type:"existingdir" help:"Directory that contains ca.pem and ca.key."`
}

func (clusterRotateCACmd) Help() string {
	return `Switches the cluster to a new CA, or installs one if it has none.

First append the new ca.pem to the file named by peer.ca_file on every node. After one minute, all
nodes trust both CAs.

Then run this command. Each node receives a new certificate immediately, without a restart:

    authd cluster rotate-ca ./new-ca

When the metric authd_node_certificate_expiry_timestamp_seconds has changed on all nodes, remove the old
CA from peer.ca_file. Certificates that it issued are then no longer accepted.
`
}

func (c *clusterRotateCACmd) Run(s *session) error {
	certificate, err := os.ReadFile(filepath.Join(c.Dir, "ca.pem"))
	if err != nil {
		return err
	}
	key, err := os.ReadFile(filepath.Join(c.Dir, "ca.key"))
	if err != nil {
		return err
	}
	body := api.ClusterCA{Certificate: string(certificate), PrivateKey: api.SecretString(key)}
	if err := s.api.UpdateClusterCA(s.Ctx, body); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "node certificates are now issued by the CA from %s", c.Dir)
}
