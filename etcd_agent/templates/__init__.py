"""What a template can call: functions and filters."""
