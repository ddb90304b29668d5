package node

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/keys"
)

// Join redeems a join token at the member with the given peer address, and writes the files of a
// new node. If this machine is a node already, Join does nothing unless replace is set. The node
// must then be stopped, and its data is set aside once the cluster has accepted the token.
func (in *Installer) Join(env *cmdenv.Env, member, tokenText string, replace bool) error {
	member, err := parsePeerAddress("ADDRESS", member)
	if err != nil {
		return err
	}
	token, err := cluster.ParseJoinToken(tokenText)
	if err != nil {
		return err
	}
	if in.IsNode() && !replace {
		ca, err := cluster.ReadCA(in.config.Peer.EncryptedCAFile)
		if err == nil && !token.MatchesCA(ca.Certificate) {
			return fmt.Errorf("nothing was changed: this machine is %s of another cluster. "+
				"To set its data aside, stop it, and add --replace", in.ID())
		}
		return err
	}
	if err := in.checkListenAddrs(); err != nil {
		return err
	}
	lock, err := in.lock(replace)
	if err != nil {
		return err
	}
	defer lock.Close()

	request := cluster.JoinRequest{Token: token}
	switch {
	case in.KEKCommand != "":
		request.KEKs, err = runKEKCommandFlag(env.Ctx, in.KEKCommand)
	case in.KEKFile != "":
		request.KEKs, err = keys.OpenKEKFile(in.KEKFile)
	case in.config == nil || in.config.Keys.KEKFile == filepath.Join(filepath.Dir(in.Config), defaultKEKFile):
		request.WantsKEK = true
	case in.config.Keys.KEKFile == "":
		err = errKEKCommandFlagMissing
	case fileExists(in.config.Keys.KEKFile):
		request.KEKs, err = keys.OpenKEKFile(in.config.Keys.KEKFile)
	default:
		// A systemd credential exists only while the node runs.
		fmt.Fprintln(env.Stderr, "authd: warning: keys.kek_file does not exist now, so its key was not checked")
	}
	if err != nil {
		return err
	}
	if in.IsNode() {
		request.PreviousNodeID = in.ID()
	}
	joined, err := cluster.Join(env.Ctx, member, request)
	if err != nil {
		return err
	}
	if err := in.become(env, joined); err != nil {
		return fmt.Errorf("%w. The join token is used up: get a new one with authd node add", err)
	}
	return nil
}

// checkListenAddrs returns an error if the node could not start because an existing configuration
// has another machine's addresses, as on a clone.
func (in *Installer) checkListenAddrs() error {
	if in.config == nil {
		return nil
	}
	addrs := slices.Concat(in.config.API.Listen, in.config.Web.Listen)
	if peer, err := netip.ParseAddrPort(in.config.Peer.Listen); err == nil {
		addrs = append(addrs, configAddr{AddrPort: peer})
	}
	for _, a := range addrs {
		if !a.isAssigned() {
			return fmt.Errorf("nothing was changed: %s is not an address of this machine. "+
				"Replace it in all listen keys of %s", a.Addr(), in.Config)
		}
	}
	return nil
}

// become writes the configuration and files of the new node, with the ID, address, CA and
// key-encryption keys that the cluster returned when it admitted this machine. It first sets the
// data of any old node aside.
func (in *Installer) become(env *cmdenv.Env, joined cluster.JoinResult) error {
	if err := in.configure(joined.ID, joined.Address); err != nil {
		return err
	}
	if err := in.setOldNodeAside(env); err != nil {
		return err
	}
	if err := asNodeUser(in.Config, func() error { return in.writeFiles(env, joined.CA, joined.KEK) }); err != nil {
		return err
	}
	return in.setMarker(joinedFile, true)
}

// setOldNodeAside moves the data of this machine's old node, if any, into a subdirectory, so that a
// new node can use the data directory.
func (in *Installer) setOldNodeAside(env *cmdenv.Env) error {
	// A node that has lost only its store has still left other files.
	if holdsNode(in.DataDir) || fileExists(filepath.Join(in.DataDir, lastGoodConfigFile)) {
		var path string
		err := in.inDataDir(func() (err error) {
			path, err = cluster.SetNodeAside(in.DataDir, joinedFile, restoreFile, lastGoodConfigFile,
				backupMarkerFile, backupJobsFile)
			return err
		})
		if err != nil {
			return err
		}
		fmt.Fprintf(env.Stdout, "The old data is in %s.\n", path)
	}
	return nil
}
