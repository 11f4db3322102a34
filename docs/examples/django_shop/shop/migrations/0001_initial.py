from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("tenant", models.SlugField()),
                ("number", models.PositiveIntegerField()),
                ("item", models.CharField(max_length=200)),
                ("task_id", models.CharField(max_length=64)),
            ],
        ),
    )
