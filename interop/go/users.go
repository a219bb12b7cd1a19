package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// users gives the user the root role and enables authentication. An existing user or role is left unchanged.
func users(o options) error {
	if user == "" {
		return fmt.Errorf("-user and -password are required")
	}
	client, err := dial(o.endpoints...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	steps := []func(*clientv3.Client) error{
		func(c *clientv3.Client) error { _, err := c.UserAdd(ctx, user, password); return err },
		func(c *clientv3.Client) error { _, err := c.RoleAdd(ctx, "root"); return err },
		func(c *clientv3.Client) error { _, err := c.UserGrantRole(ctx, user, "root"); return err },
		func(c *clientv3.Client) error { _, err := c.AuthEnable(ctx); return err },
	}
	for number, step := range steps {
		err := step(client)
		if err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) && !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
			return fmt.Errorf("step %d: %w", number+1, err)
		}
	}
	return nil
}
