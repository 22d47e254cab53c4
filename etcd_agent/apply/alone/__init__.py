"""The pass of a host without a rollout group, which holds back the parts that fail."""
