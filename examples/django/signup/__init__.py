"""A Django application that welcomes new users in a job."""
